package backend

import (
	"strings"
	"testing"
)

func TestValidateReportsEveryError(t *testing.T) {
	c := Config{
		ID: "a b", URL: "ftp://host", Weight: -1, Models: []string{""}, CacheTokens: -5, APIKey: "a\nb",
	}
	err := c.Validate()
	if err == nil {
		t.Fatal("valid")
	}
	for _, want := range []string{`id: "a b"`, `"ftp"`, "weight: -1", "models:", "cache_tokens: -5", "api_key:"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("no %q in %v", want, err)
		}
	}
	if strings.Contains(err.Error(), "a\nb") {
		t.Error("the key is shown")
	}
}

func TestURLs(t *testing.T) {
	for url, id := range map[string]string{
		"http://h:8000": "h:8000", "https://h/base/": "h:443", "h2c://h": "h:80", "http://[::1]:9": "[::1]:9", "http://h:65535": "h:65535",
	} {
		c, _, err := Config{URL: url}.resolve()
		if err != nil || c.ID != id || c.Weight != 1 {
			t.Errorf("%s: %+v, %v", url, c, err)
		}
	}
	for url, want := range map[string]string{
		"http://h:1/v1": "http://h:1", "https://h/team/v1/": "https://h/team", "http://h/v1/team": "http://h/v1/team", "http://h/": "http://h/",
	} {
		if c, err := (Config{URL: url}).Complete(); err != nil || c.URL != want {
			t.Errorf("%s: %q, %v; want %q", url, c.URL, err, want)
		}
	}
	for url, want := range map[string]string{
		"http://h:1/v1/chat/completions": "want http://h:1", "127.0.0.1:8000": "want http://127.0.0.1:8000", "http://u:p@h": "api_key_file",
	} {
		if err := (Config{URL: url}).Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v does not say %q", url, err, want)
		}
	}
	for _, url := range []string{"", "host:80", "http://", "http://u:p@h", "http://h?q", "http://h#f", "http://h:x", "http://h:0", "http://h:65536", "http://h:99999", "unix:///s"} {
		if err := (Config{URL: url}).Validate(); err == nil {
			t.Errorf("%q is valid", url)
		} else if strings.Contains(err.Error(), "u:p@") {
			t.Errorf("credentials shown: %v", err)
		}
	}
	for _, c := range []Config{{URL: "http://h", CAFile: "x"}, {URL: "h2c://h", InsecureSkipVerify: true}} {
		if err := c.Validate(); err == nil {
			t.Errorf("%+v is valid", c)
		}
	}
}

// Every way of adding a backend calls Complete first.
func TestInvalidIDsAreRejectedWithTheAllowedFormat(t *testing.T) {
	for _, id := range []string{"*", "a b", "a/b", "gpu\u202e1-", "a\x1b[2J", "a,b", "a=b", "gpü", strings.Repeat("x", 129)} {
		_, err := Config{ID: id, URL: "http://h:1"}.Complete()
		if err == nil || !strings.HasPrefix(err.Error(), "id: ") || !strings.Contains(err.Error(), "want 1 to 128 letters of a-z and A-Z, digits, and . _ - : @ [ ] %") || strings.ContainsAny(err.Error(), "\u202e\x1b") {
			t.Errorf("%q: %v", id, err)
		}
	}
	// An ID derived from a URL is normally valid. If it is not, the configuration must specify an
	// ID.
	for url, id := range map[string]string{
		"http://10.0.0.1:8000": "10.0.0.1:8000", "https://gpu-1.example": "gpu-1.example:443", "http://a_b:1": "a_b:1",
		"http://[fe80::1%25eth0]:8000": "[fe80::1%eth0]:8000",
	} {
		if c, err := (Config{URL: url}).Complete(); err != nil || c.ID != id {
			t.Errorf("%s: %q, %v", url, c.ID, err)
		}
	}
	if err := (Config{URL: "http://*:80"}).Validate(); err == nil || !strings.Contains(err.Error(), `id: "*:80"`) {
		t.Errorf("http://*:80: %v", err)
	}
	if err := (Config{ID: "own", URL: "http://bücher:80"}).Validate(); err != nil {
		t.Error(err)
	}
}

// Validate returns only the errors of Complete.
func (c Config) Validate() error {
	_, err := c.Complete()
	return err
}
