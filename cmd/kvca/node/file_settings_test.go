package node

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/filewatch"
	"kvca/proxy/backend/discovery"
	"kvca/proxy/tenant"
)

// notPolled lists the file settings that TestEachSettingsFileIsFollowed skips, with the reason.
var notPolled = map[string]string{
	"state-dir":     "the node writes it, and reads it only at the start",
	"hash-key-file": "read at the start: another key would void every block hash",
	"tokenizer":     "read at the start: a tokenizer belongs to the weights that the engines have loaded",
	"access-log":    "it is written, and SIGHUP reopens it",
}

// followedSetting is a setting whose file a node watches for changes. shownAs is the name that
// status uses for that file when it is invalid.
type followedSetting struct{ content, shownAs string }

// followedSettings returns a valid file for each flag and each backend key that takes a file.
func followedSettings(t *testing.T) map[string]followedSetting {
	authority := simtest.NewAuthority(t, "all")
	cert, key := authority.Issue(t, "kvca")
	_, hash := tenant.NewKey()
	settings := map[string]followedSetting{
		"keys-file":             {"tenants: [{name: a, keys: ['" + hash + "']}]\n", "--keys-file"},
		"admin-token-file":      {"a-token-of-24-characters\n", "--admin-token-file"},
		"admin-read-token-file": {"another-token-that-only-reads\n", "--admin-read-token-file"},
		"agents-file":           {"gpu-1 a-token-of-some-length e\n", "--agents-file"},
		"trace-headers-file":    {"Authorization: Bearer key\n", "--trace-headers-file"},
		"cluster-secret-file":   {"the secret of a cluster, as long as one must be\n", "--cluster-secret-file"},
		"cluster-cert":          {cert, "--cluster-cert"},
		"cluster-key":           {key, "--cluster-cert"},
		"cluster-ca":            {authority.PEM, "--cluster-cert"},

		"api_key_file":     {"key\n", "api_key_file"},
		"admin_key_file":   {"key\n", "admin_key_file"},
		"ca_file":          {authority.PEM, "ca_file"},
		"client_cert_file": {cert, "client_cert_file"},
		"client_key_file":  {key, "client_cert_file"},
	}
	for _, listener := range []string{"", "admin-", "picker-"} {
		shownAs := "--" + listener + "tls-cert"
		settings[listener+"tls-cert"] = followedSetting{cert, shownAs}
		settings[listener+"tls-key"] = followedSetting{key, shownAs}
		settings[listener+"tls-client-ca"] = followedSetting{authority.PEM, shownAs}
	}
	return settings
}

// settingsThatNameAFile finds the flags and backend keys that take a file, by their names and
// placeholders.
func settingsThatNameAFile() (names []string) {
	namesFile := regexp.MustCompile(`[-_](file|dir|path)\b|\b(FILE|DIR)\b`)
	for _, o := range config.Options() {
		if namesFile.MatchString(o.Name + " " + o.Placeholder) {
			names = append(names, o.Name)
		}
	}
	return append(names, slices.DeleteFunc(discovery.BackendKeys(), func(key string) bool { return !namesFile.MatchString(key) })...)
}

func TestEachSettingThatNamesAFileIsFollowedOrDeclared(t *testing.T) {
	known := slices.Concat(slices.Collect(maps.Keys(followedSettings(t))), slices.Collect(maps.Keys(notPolled)))
	names := settingsThatNameAFile()
	for _, name := range names {
		if !slices.Contains(known, name) {
			t.Errorf("%s names a file: have the node follow it and add it to followedSettings, or give a reason in notPolled", name)
		}
	}
	if len(known) != len(names) {
		t.Errorf("the tables have %d settings, and %d name a file: %q", len(known), len(names), names)
	}
}

// If a node rejects a damaged file and then accepts the repaired one, it must be reading the file
// while it runs. The tests of the package that uses a file show what a change does.
func TestEachSettingsFileIsFollowed(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		settings, paths := followedSettings(t), make(map[string]string)
		text, backend := "picker: "+v.network.Host("a").IP().String()+":9002\ntrace_endpoint: http://127.0.0.1:1\n", "url: 'https://10.9.9.9'"
		for name, s := range settings {
			paths[name] = simtest.WriteFile(t, name, s.content)
			if slices.Contains(discovery.BackendKeys(), name) {
				backend += ", " + name + ": " + paths[name]
			} else {
				text += strings.ReplaceAll(name, "-", "_") + ": " + paths[name] + "\n"
			}
		}
		n := runUnreachable(t, v, text+"backend: [{"+backend+"}]\n")
		for name, s := range settings {
			for _, step := range []struct {
				content string
				refused []string
			}{{"\x00\xff\n", []string{s.shownAs}}, {s.content, nil}} {
				overwrite(t, paths[name], step.content)
				time.Sleep(3 * filewatch.Interval)
				if got := n.reporter.refusedFiles(); !slices.Equal(got, step.refused) {
					t.Errorf("%s: status names %q as refused, want %q", name, got, step.refused)
				}
			}
		}
	})
}

// runUnreachable runs the node a until the test ends. The test can't call the node, because its
// listeners require client certificates.
func runUnreachable(t *testing.T, v virtualCluster, settings string) *Node {
	n, err := nodetest.Open(NewOn, v.network.Host("a"), simtest.WriteFile(t, "kvca.yaml", v.file("a", settings)), nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		simtest.Receive(t, ended)
	})
	time.Sleep(5 * time.Second)
	return n
}

func TestSIGHUPReloadsABackendsKeyAtOnce(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(slowProfile, "e1")
		f.variables["key"] = simtest.WriteFile(f.T, "engine.key", "old")
		n := f.start("backend: [{id: e1, url: $e1, api_key_file: $key}]")
		overwrite(f.T, f.variables["key"], "new")
		for _, read := range n.files.onHangup {
			f.must(read())
		}
		f.expectWords(n.log.String(), "credentials changed", "setting=api_key_file")
	})
}
