package config

import (
	"fmt"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestClusterSettingsThatCannotWork(t *testing.T) {
	secret := simtest.WriteFile(t, "secret", strings.Repeat("x", 32)+"\n")
	for _, c := range []struct {
		name  string
		flags map[string][]string
		want  string
	}{
		{"join without a port for it", map[string][]string{"gossip": {"off"}, "join": {"gw-1:7946"}}, "--join: gw-1:7946: joining needs a gossip port"},
		{"join without a port", map[string][]string{"join": {"gw-1"}}, `--join: "gw-1" is not a peer address: want HOST:PORT`},
		{"join without a host", map[string][]string{"join": {":7946"}}, `--join: ":7946" is not a peer address`},
		{"advertised as every interface", map[string][]string{"advertise": {"::"}}, `--advertise: "::" is every interface`},
		{"advertised with a port", map[string][]string{"advertise": {"10.0.0.5:7946"}}, `--advertise: "10.0.0.5:7946" is not a host`},
		{"loopback joins the network", map[string][]string{"join": {"10.0.0.6:7946"}}, `default: gossip: "127.0.0.1:7946" is reachable only from this host, but --join has 10.0.0.6:7946`},
		{"certificate alone", map[string][]string{"cluster-cert": {secret}}, "want all three, or none"},
		{"certificate without a name", map[string][]string{"cluster-key": {""}}, "--cluster-key: is empty"},
		{"secret that is not there", map[string][]string{"cluster-secret-file": {"/nonexistent"}}, "--cluster-secret-file: "},
		{"budget without end", map[string][]string{"owner-budget": {"1m"}}, "--owner-budget: "},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := Load(Sources{Flags: c.flags})
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("error is %v, want %q in it", err, c.want)
			}
		})
	}
}

func TestClusterSettingsThatWork(t *testing.T) {
	for name, flags := range map[string]map[string][]string{
		"defaults":                    {},
		"off":                         {"gossip": {"off"}},
		"nothing":                     {"gossip": {""}},
		"any ports":                   {"gossip": {"127.0.0.1:0"}, "link": {"127.0.0.1:0"}},
		"this host joins itself":      {"join": {"127.0.0.1:7956", "localhost:7966"}},
		"a name that may be anywhere": {"join": {"gw.example:7946"}},
		"containers":                  {"gossip": {":7946"}, "link": {":7947"}, "advertise": {"10.0.0.5"}, "join": {"10.0.0.6:7946"}, "insecure-cluster": {"true"}},
		"by name":                     {"gossip": {"[::]:7946"}, "link": {"[::]:7947"}, "advertise": {"gw-1.example"}, "insecure-cluster": {"true"}},
	} {
		if _, err := Load(Sources{Flags: flags}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestPeersBackendsAreLearnedByNodesThatHaveNone(t *testing.T) {
	for _, c := range []struct {
		name  string
		flags map[string][]string
		want  bool
	}{
		{"none", nil, true},
		{"backend", map[string][]string{"backend": {"http://a:1"}}, false},
		{"simulated", map[string][]string{"simulate": {"1"}}, false},
		{"asked to", map[string][]string{"backend": {"http://a:1"}, "learn-backends": {"true"}}, true},
		{"asked not to", map[string][]string{"learn-backends": {"false"}}, false},
	} {
		s, err := Load(Sources{Flags: c.flags})
		if err != nil {
			t.Fatal(err)
		}
		if s.LearnsBackends() != c.want {
			t.Errorf("%s: learns %v, want %v", c.name, s.LearnsBackends(), c.want)
		}
	}
}

func TestClusterPortsBeyondLoopbackNeedASecret(t *testing.T) {
	secret := simtest.WriteFile(t, "secret", strings.Repeat("x", 32)+"\n")
	agents := simtest.WriteFile(t, "agents", "gpu-host "+strings.Repeat("x", 32)+" gpu-1\n")
	// These files contain no certificate, which is a separate error.
	certificates := fmt.Sprintf("cluster_cert: %s\ncluster_key: %[1]s\ncluster_ca: %[1]s\n", secret)
	for file, refused := range map[string]string{
		"gossip: 10.0.0.5:7946":                                 "gossip",
		"link: 10.0.0.5:7947":                                   "link",
		"gossip: ':7946'\nlink: ':7947'":                        "gossip",
		"gossip: '[::]:7946'\njoin: gw-2:7946":                  "gossip",
		"link: gw-1:7947\nagents_file: " + agents:               "link",
		certificates + "gossip: 10.0.0.5:7946":                  "gossip",
		certificates + "link: 10.0.0.5:7947":                    "",
		"gossip: 10.0.0.5:7946\ncluster_secret_file: " + secret: "",
		"gossip: 10.0.0.5:7946\ninsecure_cluster: true":         "",
		"gossip: off\nlink: 10.0.0.5:7947":                      "",
		"gossip: localhost:7946\nlink: '[::1]:7947'":            "",
		"agents_file: " + agents:                                "",
	} {
		_, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", file)})
		got := fmt.Sprint(err)
		if strings.Contains(got, "base64 > cluster.secret), or --insecure-cluster") != (refused != "") || refused != "" && !strings.Contains(got, refused+": other hosts reach") {
			t.Errorf("%q: got %v, want a refusal of %q", file, err, refused)
		}
	}
}
