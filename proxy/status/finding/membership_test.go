package finding

import (
	"strings"
	"testing"
)

func TestNoAdviceSpreadsARevokedKey(t *testing.T) {
	var f Fleet
	f.Settings.Membership.KeysConflict = KeysConflict{Followed: KeysFile{Node: "a"}, Differing: []KeysFile{{Node: "b"}}, RevokedKeys: []string{"sha256:48e8"}}
	found := membershipFaults(&f)
	if len(found) != 2 || !strings.Contains(found[0].Advice, "sha256:48e8") || !strings.HasPrefix(found[1].Advice, "First take the revoked keys out") {
		t.Errorf("got %+v", found)
	}
}
