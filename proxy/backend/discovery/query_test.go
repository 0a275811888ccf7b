package discovery

import (
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

// The pool reloads a key or certificate file only if the backend's configuration has the file name.
func TestDiscoveredBackendsKeepTheirFileNames(t *testing.T) {
	certText, keyText := simtest.NewAuthority(t, "clients").Issue(t, "kvca")
	cert, private := simtest.WriteFile(t, "client.pem", certText), simtest.WriteFile(t, "client.key", keyText)
	key, admin := simtest.WriteFile(t, "engine.key", "new\nold\n"), simtest.WriteFile(t, "admin.key", "admin\n")
	source, err := Parse("dns://fleet:443?scheme=https&api_key_file="+key+"&admin_key_file="+admin+"&client_cert_file="+cert+"&client_key_file="+private, Options{})
	if err != nil {
		t.Fatal(err)
	}
	c := source.(templateSource).template().at("10.0.0.1", 443)
	if c.APIKey != "new" || c.APIKeyFile != key || c.AdminKeyFile != admin || c.ClientCertFile != cert || c.ClientKeyFile != private {
		t.Errorf("got %+v", c)
	}
}

func TestSourceRefusesAFaultyClientCertificateAndShowsNoKey(t *testing.T) {
	const secret = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg"
	garbage := simtest.WriteFile(t, "garbage", "garbage")
	for key, want := range map[string]string{garbage: "are no pair", secret: "the value is not shown"} {
		_, err := Parse("dns://fleet:443?scheme=https&client_cert_file="+garbage+"&client_key_file="+key, Options{})
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
