package backend

import "testing"

func TestLockstepGroupIsANameOrTheHost(t *testing.T) {
	for given, want := range map[string]string{"ranks-1": "ranks-1", "host": "host gpu-1", "host gpu-1": "", "true": ""} {
		c, err := Config{URL: "http://GPU-1:8001", Lockstep: given}.Complete()
		if (err != nil) != (want == "") || err == nil && c.lockstepName() != want {
			t.Errorf("lockstep %q gives %q and the error %v, want %q", given, c.lockstepName(), err, want)
		}
	}
	if !(Config{}).Tunable(Config{Lockstep: "host"}) {
		t.Error("a new lockstep replaces the backend, and so forgets its cache")
	}
}
