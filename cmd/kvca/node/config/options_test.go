package config

import (
	"flag"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"kvca/proxy/request/setup"
	"kvca/router"
)

var update = flag.Bool("update", false, "rewrite the files of testdata that outputs are compared with")

// golden compares a text with a file of testdata.
func golden(t *testing.T, file, got string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s differs (go test ./cmd/kvca/node/config -update rewrites it); got:\n%s", file, got)
	}
}

func TestOptionsAreWellFormed(t *testing.T) {
	seen := make(map[string]bool)
	for _, o := range Options() {
		if seen[o.Name] || o.set == nil && o.setValue == nil || o.Usage == "" || strings.HasSuffix(o.Usage, ".") {
			t.Errorf("option %s is there twice or incomplete", o.Name)
		}
		if o.Repeats && (o.def != "" || o.isSwitch()) {
			t.Errorf("option %s repeats, and has a default or no value", o.Name)
		}
		if strings.HasSuffix(o.variable(), "_PORT") || strings.HasSuffix(o.variable(), "_HOST") {
			t.Errorf("%s may be set by Kubernetes, for a service whose name begins with kvca", o.variable())
		}
		seen[o.Name] = true
	}
}

// The defaults in the table of options must equal the defaults of the packages, so that a node that
// is built without the command line gets the same settings.
func TestOptionDefaultsMatchThePackagesDefaults(t *testing.T) {
	s, err := defaultSettings()
	if err != nil {
		t.Fatal(err)
	}
	r, p := router.DefaultConfig(), setup.DefaultConfig()
	for what, pair := range map[string][2]any{
		"block size":     {s.Router.BlockSize, r.BlockSize},
		"policy":         {s.Router.Policy, r.Policy},
		"cluster":        {s.Proxy.Cluster, p.Cluster},
		"key":            {s.Proxy.Key, p.Key},
		"max body bytes": {s.Proxy.MaxBodyBytes, p.MaxBodyBytes},
		"body budget":    {s.Proxy.BodyBudget, p.BodyBudget},
		"upload idle":    {s.Proxy.UploadIdle, p.UploadIdle},
		"upload limit":   {s.Proxy.UploadLimit, p.UploadLimit},
		"write idle":     {s.Proxy.WriteIdle, p.WriteIdle},
		"debug headers":  {s.Proxy.DebugHeaders, p.DebugHeaders},
	} {
		if !reflect.DeepEqual(pair[0], pair[1]) {
			t.Errorf("%s: the table says %v, the part %v", what, pair[0], pair[1])
		}
	}
}

// defaultSettings returns the settings of a node without any configuration.
func defaultSettings() (*Settings, error) { return Load(Sources{}) }

func TestInvalidPathPrefixGivesOneError(t *testing.T) {
	_, err := Load(Sources{Flags: map[string][]string{"path-prefix": {"llm"}}})
	if faults, _ := err.(Faults); len(faults) != 1 {
		t.Errorf("want one fault, got: %v", err)
	}
}

func TestKeepaliveWaitsForQueueUnlessAnIntervalIsSet(t *testing.T) {
	for given, waits := range map[string]bool{"": true, "auto": true, "15s": false} {
		var src Sources
		if given != "" {
			src.Flags = map[string][]string{"stream-keepalive": {given}}
		}
		s, err := Load(src)
		if err != nil || s.Proxy.StreamKeepalive != 15*time.Second || s.Proxy.KeepaliveWaitsForQueue != waits {
			t.Errorf("%q: every %v, waits %t, error %v", given, s.Proxy.StreamKeepalive, s.Proxy.KeepaliveWaitsForQueue, err)
		}
	}
}
