package fleet

import "testing"

func TestLockstepGroupHasOnePacerUntilItsLastBackendIsRemoved(t *testing.T) {
	var all pacers
	var accounts [3]Account
	for key := range accounts {
		accounts[key].pace.lockstep = "ranks"
		if p := all.assign(&accounts[key].pace.pacerChoice, uint64(key)); p != accounts[0].pace.pacer.Load() {
			t.Errorf("backend %d has a pacer of its own", key)
		}
	}
	for key, want := range []int{1, 1, 0} {
		accounts[key].leaveLockstep(&all, uint64(key))
		if len(all.byName) != want {
			t.Errorf("%d pacers are kept after %d removals, want %d", len(all.byName), key+1, want)
		}
	}
}
