package config

import (
	"log/slog"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestClientConnectionsFollowFromTheLimitOnOpenFiles(t *testing.T) {
	for _, c := range []struct {
		value, trusted string
		openFiles      uint64
		want           int
	}{
		{"", "", 1024, 448},
		{"auto", "", 1024, 448},
		{"auto", "127.0.0.1:0", 1024, 224},
		{"auto", "", 256, 96},
		{"auto", "", 20, 16},
		{"auto", "", 1 << 63, 7340032},
		{"auto", "", 0, 0},
		{"0", "", 1024, 0},
		{"5000", "127.0.0.1:0", 1024, 5000},
	} {
		flags := map[string][]string{}
		if c.value != "" {
			flags["max-client-connections"] = []string{c.value}
		}
		if c.trusted != "" {
			flags["trusted-listen"] = []string{c.trusted}
		}
		if got := mustLoad(t, flags).Access.ClientConnections(c.openFiles); got != c.want {
			t.Errorf("%q with %d open files, trusted %q: %d, want %d", c.value, c.openFiles, c.trusted, got, c.want)
		}
	}
	for _, wrong := range []string{"-1", "many", "1.5", ""} {
		if n, err := readConnections(wrong); err == nil || !strings.Contains(err.Error(), "auto") {
			t.Errorf("%q: %d, %v", wrong, n, err)
		}
	}
}

func TestMoreClientConnectionsThanOpenFilesAreWarnedOf(t *testing.T) {
	for value, warns := range map[string]bool{"auto": false, "0": false, "448": false, "449": true} {
		log := new(strings.Builder)
		f := mustLoad(t, map[string][]string{"max-client-connections": {value}}).Access
		if f.WarnTooManyConnections(NewLogger(log, "text", slog.LevelInfo), 1024); strings.Contains(log.String(), "fits=448") != warns {
			t.Errorf("%s with 1024 open files: %q", value, log)
		}
	}
}

func mustLoad(t *testing.T, flags map[string][]string) *Settings {
	t.Helper()
	s, err := Load(Sources{Flags: flags})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestPickerOnTheNetworkNeedsProtectionForEnginesKeys(t *testing.T) {
	key := simtest.WriteFile(t, "engine.key", "the engines' key\n")
	keyed := "backend: [{url: 'http://gpu-1', api_key_file: " + key + "}]\n"
	for file, want := range map[string]struct{ refused, exposed bool }{
		keyed + "picker: 0.0.0.0:9002": {true, true},
		"discover: ['dns://vllm:8000?api_key_file=" + key + "']\npicker: 10.0.0.1:9002":                {true, true},
		"backend: http://gpu-1\npicker: 0.0.0.0:9002":                                                  {false, true},
		keyed + "picker: ':9002'":                                                                      {},
		keyed + "picker: 0.0.0.0:9002\npicker_open: true":                                              {},
		keyed + "picker: 0.0.0.0:9002\npicker_tls_cert: a\npicker_tls_key: b\npicker_tls_client_ca: c": {},
	} {
		s, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", file)})
		if (err != nil) != want.refused || err != nil && !strings.Contains(err.Error(), "--picker-open") || s.Proxy.PickerExposed != want.exposed {
			t.Errorf("%q: got %v and exposed %t, want %+v", file, err, s.Proxy.PickerExposed, want)
		}
	}
}
