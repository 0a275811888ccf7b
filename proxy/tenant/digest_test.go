package tenant

import "testing"

// Access logs identify a key by its fingerprint, and nodes compare the digest of their keys during an upgrade.
func TestFingerprintAndDigestOfKeysAreStableAcrossReleases(t *testing.T) {
	secret, k := []byte("secret"), &key{digest: digestOf("key"), tenant: &Tenant{Name: "acme"}}
	if got, want := k.computeFingerprint(secret), "889d628d"; got != want {
		t.Errorf("the fingerprint is %s, and release 0.14.0 has %s", got, want)
	}
	var d Directory
	d.snapshot.Store(&snapshot{roster: NewRoster(nil), keys: map[digest]*key{k.digest: k}})
	if got, want := d.Digests(secret).Keys, "4deb46aca111a9cb"; got != want {
		t.Errorf("the digest is %s, and release 0.14.0 has %s", got, want)
	}
}
