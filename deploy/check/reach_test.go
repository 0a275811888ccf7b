package check

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
)

// Documentation of what others get at a node's ports. Its tables are made here, one for
// each title.
const (
	exposurePage = "../../bench/coverage.md"
	fromOther    = "| another host gets | clients (`--listen`) | admin API | cluster ports |\n|---|---|---|---|\n"
	fromSame     = "| a program of the same host gets | clients (`--listen`) | admin API | cluster ports |\n|---|---|---|---|\n"
)

// Addresses in the namespaces of a test. The manual's set-ups are of this network.
const (
	nodeAddress  = "10.0.0.1"
	otherAddress = "10.0.0.2"
)

// place is a network namespace: a host of its own.
type place struct{ name string }

// twoPlaces makes two hosts and a wire between them, which end with the test.
func twoPlaces(t *testing.T) (node, other place) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("network namespaces need root")
	}
	id := os.Getpid()
	node, other = place{fmt.Sprintf("kvca-node-%d", id)}, place{fmt.Sprintf("kvca-other-%d", id)}
	for _, p := range []place{node, other} {
		if err := ip("netns", "add", p.name); err != nil {
			t.Skipf("no network namespaces on this machine: %v", err)
		}
		t.Cleanup(func() {
			if err := ip("netns", "del", p.name); err != nil {
				t.Errorf("a namespace is left: %v", err)
			}
		})
	}
	if err := ip("link", "add", "eth0", "netns", node.name, "type", "veth", "peer", "name", "eth0", "netns", other.name); err != nil {
		t.Skipf("no virtual wires on this machine: %v", err)
	}
	for p, address := range map[place]string{node: nodeAddress, other: otherAddress} {
		for _, args := range [][]string{{"link", "set", "lo", "up"}, {"link", "set", "eth0", "up"}, {"addr", "add", address + "/24", "dev", "eth0"}} {
			if err := ip(append([]string{"-n", p.name}, args...)...); err != nil {
				t.Fatal(err)
			}
		}
	}
	return node, other
}

func ip(args ...string) error {
	if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("ip %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

// dial connects from the place. The thread that goes there is never used again.
func (p place) dial(ctx context.Context, network, address string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	done := make(chan result, 1)
	go func() {
		runtime.LockOSThread() // and no unlock: the thread ends with this goroutine
		space, err := os.Open("/run/netns/" + p.name)
		if err == nil {
			defer space.Close()
			err = unix.Setns(int(space.Fd()), unix.CLONE_NEWNET)
		}
		if err != nil {
			done <- result{err: err}
			return
		}
		conn, err := (&net.Dialer{Timeout: 3 * time.Second}).DialContext(ctx, network, address)
		done <- result{conn, err}
	}()
	r := <-done
	return r.conn, r.err
}

// output is a log that is read while it is written.
type output struct {
	mu   sync.Mutex
	text strings.Builder
}

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(b)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// start runs a command of a shell in the place until stop, and returns when the nodes that
// it starts serve.
func (p place) start(t *testing.T, nodes int, dir, command string, env ...string) (stop func()) {
	t.Helper()
	log := new(output)
	c := exec.CommandContext(t.Context(), "ip", "netns", "exec", p.name, "bash", "-c", command)
	c.Dir, c.Env, c.Stdout, c.Stderr = dir, append(os.Environ(), env...), log, log
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // so that all of them end together
	kill := func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	c.Cancel = kill
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() { defer close(ended); _ = c.Wait() }() // it ends by a signal
	stop = sync.OnceFunc(func() { _ = kill(); <-ended })
	t.Cleanup(stop)
	serving := regexp.MustCompile(`msg=serving|"msg":"serving"`)
	for end := time.Now().Add(30 * time.Second); len(serving.FindAllString(log.String(), -1)) < nodes; time.Sleep(10 * time.Millisecond) {
		select {
		case <-ended:
			t.Fatalf("%s ended:\n%s", command, log)
		default:
		}
		if time.Now().After(end) {
			t.Fatalf("%s does not serve:\n%s", command, log)
		}
	}
	return stop
}

// ask sends a request from the place and returns its status, 0 where nothing listens.
func (p place) ask(t *testing.T, method, url, host string) int {
	t.Helper()
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		DialContext: p.dial, DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
	}}
	r, err := http.NewRequestWithContext(t.Context(), method, url, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	if host != "" {
		r.Host = host
	}
	answer, err := client.Do(r)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return 0
	}
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	_, _ = io.Copy(io.Discard, io.LimitReader(answer.Body, 1<<20))
	return answer.StatusCode
}

// setUp is one way of starting a node that the documentation shows.
type setUp struct {
	joined string // the command of a further node, if that is another

	name     string
	clients  string // scheme and port of the client API
	adminTLS bool   // whether the admin API speaks only TLS
	commands []string
	env      []string
	// listensWhenReady says that the clients' port opens a moment after the node has logged its start.
	listensWhenReady bool
}

// What the ports say to a program at one of these addresses.

func (p place) clients(t *testing.T, s *setUp, at string) string {
	t.Helper()
	scheme, port, _ := strings.Cut(s.clients, ":")
	switch status := p.ask(t, http.MethodGet, scheme+"://"+net.JoinHostPort(at, port)+"/v1/models", ""); status {
	case 0:
		return "closed"
	case http.StatusOK:
		return "all models"
	case http.StatusUnauthorized:
		return "asks for an API key"
	default:
		return fmt.Sprint(status)
	}
}

func (p place) admin(t *testing.T, s *setUp, at string) string {
	t.Helper()
	url := "http://" + net.JoinHostPort(at, "8081")
	if s.adminTLS {
		url = "https://" + net.JoinHostPort(at, "8081")
	}
	read := p.ask(t, http.MethodGet, url+"/cluster/status", "")
	change := p.ask(t, http.MethodPost, url+"/backends/none/drain", "")
	// A page in a browser that has given its own name this address.
	if read == http.StatusOK {
		if page := p.ask(t, http.MethodGet, url+"/cluster/status", "rebound.example:8081"); page != http.StatusForbidden {
			t.Errorf("the admin API at %s answers a page of another name with %d, want 403", at, page)
		}
	}
	switch [2]int{read, change} {
	case [2]int{0, 0}:
		return "closed"
	case [2]int{http.StatusOK, http.StatusNotFound}:
		return "reads and changes"
	case [2]int{http.StatusOK, http.StatusForbidden}:
		if p.ask(t, http.MethodGet, url+"/requests", "") == http.StatusForbidden {
			return "status and metrics"
		}
		return "reads"
	case [2]int{http.StatusUnauthorized, http.StatusUnauthorized}:
		return "asks for the token"
	}
	return fmt.Sprint(read, change)
}

func (p place) cluster(t *testing.T, at string) string {
	t.Helper()
	gossip, err := p.dial(t.Context(), "tcp", net.JoinHostPort(at, "7946"))
	if err == nil {
		gossip.Close()
	}
	link, linkErr := p.dial(t.Context(), "tcp", net.JoinHostPort(at, "7947"))
	if linkErr != nil {
		if err == nil {
			return "gossip only"
		}
		return "closed"
	}
	defer link.Close()
	if err := link.SetDeadline(time.Now().Add(time.Second)); err != nil {
		t.Fatal(err)
	}
	if tls.Client(link, &tls.Config{InsecureSkipVerify: true}).HandshakeContext(t.Context()) != nil {
		return "joins"
	}
	return "asks for the cluster's secret"
}

// first is what the first address says at which something listens.
func first(say func(at string) string) string {
	for _, at := range []string{"127.0.0.1", nodeAddress} {
		if text := say(at); text != "closed" {
			return text
		}
	}
	return "closed"
}

// fromManual finds the manual's examples that start a node for the network, with the
// commands that come before. Those run in dir.
func fromManual(t *testing.T, dir string) (serve []string) {
	t.Helper()
	command := regexp.MustCompile(`(?m)^bin/kvca serve .*--listen 0\.0\.0\.0(.*\\\n)*.*$`)
	for _, found := range regexp.MustCompile("(?ms)^```\\w*\n(.*?)^```$").FindAllStringSubmatch(string(read(t, installPage))+string(read(t, clusterPage)), -1) {
		block := found[1]
		at := command.FindStringIndex(block)
		if at == nil {
			continue
		}
		before := regexp.MustCompile(`(?m)^make .*$`).ReplaceAllString(block[:at[0]], "")
		shell := exec.CommandContext(t.Context(), "bash", "-ec", before)
		shell.Dir = dir
		if out, err := shell.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", before, err, out)
		}
		serve = append(serve, block[at[0]:at[1]])
	}
	if len(serve) != 2 {
		t.Fatalf("the manual starts nodes for the network in %d examples: want 2", len(serve))
	}
	return serve
}

// ofInit is how the node of a setup of kvca init starts, with its files in a new folder of dir.
func ofInit(t *testing.T, name, dir, folder string, flags ...string) *setUp {
	t.Helper()
	setup := filepath.Join(dir, folder)
	flags = append(flags, "--output", setup, "--node", nodeAddress, "--nginx", "10.0.0.5", "--backend", "http://127.0.0.1:1")
	if out, err := kvca(t, append([]string{"init"}, flags...)...); err != nil {
		t.Fatalf("kvca init: %v\n%s", err, out)
	}
	own := filepath.Join(setup, "gw-1")
	file := filepath.Join(own, "kvca.yaml")
	text := strings.NewReplacer("/etc/kvca", own, "/var/log/kvca", own, "/var/lib/kvca", own).Replace(string(read(t, file)))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return &setUp{name: name, clients: "http:8080", commands: []string{"bin/kvca serve --config " + file}, listensWhenReady: true}
}

// ofInitWithTLS is ofInit with the certificate that the manual makes for a trial.
func ofInitWithTLS(t *testing.T, name, dir string) *setUp {
	t.Helper()
	shell := exec.CommandContext(t.Context(), "bash", "-ec", string(regexp.MustCompile(`(?m)^openssl req (.*\\\n)*.*$`).Find(read(t, productionPage))))
	shell.Dir = dir
	if out, err := shell.CombinedOutput(); err != nil {
		t.Fatalf("openssl: %v\n%s", err, out)
	}
	s := ofInit(t, name, dir, "with-tls", "--tls-cert", filepath.Join(dir, "tls.crt"), "--tls-key", filepath.Join(dir, "tls.key"))
	s.clients = "https:8080"
	s.adminTLS = true
	return s
}

// ofPod is how the pod of a set starts its node, with its files in dir.
func ofPod(t *testing.T, name, dir string, s *Set) *setUp {
	t.Helper()
	text := strings.ReplaceAll(settingsOf(t, s), "k8s://", "dns://") // there is no API server here
	file := settings(t, text, dir)
	c := All[*apps.StatefulSet](s)[0].Spec.Template.Spec.Containers[0]
	pod := &setUp{name: name, clients: "http:8080", commands: []string{"bin/kvca serve --config " + file}}
	for _, e := range c.Env {
		value := e.Value
		if e.ValueFrom != nil {
			value = map[string]string{"metadata.name": "kvca-0", "status.podIP": nodeAddress}[fieldPath(e.ValueFrom)]
		}
		pod.env = append(pod.env, e.Name+"="+strings.ReplaceAll(value, mounted+"admin", dir))
	}
	return pod
}

func fieldPath(from *core.EnvVarSource) string {
	if from.FieldRef == nil {
		return ""
	}
	return from.FieldRef.FieldPath
}

// setUps are the starts that the manual and this folder show.
func setUps(t *testing.T) (dir string, all []*setUp) {
	t.Helper()
	dir = secrets(t, map[string]string{"keys.yaml": placeholders(t)["keys.yaml"]})
	if err := os.WriteFile(filepath.Join(dir, "admin.token"), []byte("a token that is long enough\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	work := t.TempDir()
	if err := os.Mkdir(filepath.Join(work, "bin"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(program, filepath.Join(work, "bin", "kvca")); err != nil {
		t.Fatal(err)
	}
	shown := fromManual(t, work)
	plain := ofInit(t, "`kvca init`, where TLS ends at nginx", work, "plain")
	plain.joined = strings.NewReplacer("cluster.secret", "plain/gw-1/cluster.secret", "hash.key", "plain/gw-1/hash.key").Replace(shown[1])
	compose := &setUp{name: "compose, for other containers", clients: "http:8080"}
	for _, name := range []string{"kvca-1", "kvca-2", "kvca-3"} {
		command := "bin/kvca " + strings.Join(composed(t).Services[name].Command, " ")
		compose.commands = append(compose.commands, strings.Replace(command, stateDir, t.TempDir(), 1))
	}
	image := &setUp{name: "container image", clients: "http:8080", commands: []string{"bin/kvca serve --simulate 2"}}
	for _, line := range regexp.MustCompile(`(?m)^ENV (.*)$`).FindAllStringSubmatch(string(read(t, recipe)), -1) {
		image.env = append(image.env, strings.Fields(line[1])...)
	}
	return work, []*setUp{
		{name: "`kvca serve`", clients: "http:8080", commands: []string{"bin/kvca serve --simulate 2"}},
		{name: "Install, one node", clients: "http:8080", commands: shown[:1]},
		ofInitWithTLS(t, "`kvca init` with a certificate", work), plain,
		{name: "systemd unit", clients: "http:8080", commands: []string{"bin/kvca serve --config " + settings(t, string(read(t, "../kvca.yaml")), dir)}},
		image, compose,
		ofPod(t, "Kubernetes, where no network policy is enforced", dir, kustomized(t)),
		ofPod(t, "the same with `admin-token`", dir, kustomized(t, "admin-token")),
	}
}

// What the documentation says of each port is what the port says. -update writes it anew.
func TestPortsGiveOthersWhatTheExposureTablesSay(t *testing.T) {
	node, other := twoPlaces(t)
	dir, all := setUps(t)
	far, near := fromOther, fromSame
	for _, s := range all {
		var stops []func()
		for _, command := range s.commands {
			stops = append(stops, node.start(t, 1, dir, command, s.env...))
		}
		for end := time.Now().Add(30 * time.Second); s.listensWhenReady && other.clients(t, s, nodeAddress) == "closed" && time.Now().Before(end); {
			time.Sleep(50 * time.Millisecond)
		}
		far += fmt.Sprintf("| %s | %s | %s | %s |\n", s.name, other.clients(t, s, nodeAddress), other.admin(t, s, nodeAddress), other.cluster(t, nodeAddress))
		near += fmt.Sprintf("| %s | %s | %s | %s |\n", s.name,
			first(func(at string) string { return node.clients(t, s, at) }),
			first(func(at string) string { return node.admin(t, s, at) }),
			first(func(at string) string { return node.cluster(t, at) }))
		for _, stop := range stops {
			stop()
		}
	}
	page := string(read(t, exposurePage))
	want := withTable(t, withTable(t, page, fromOther, far), fromSame, near)
	if page != want && *update {
		if err := os.WriteFile(exposurePage, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	if page != want {
		t.Errorf("%s says something else of the ports than they do (go test -run ExposureTables . -update, in deploy/check, writes it anew):\n%s\n%s", exposurePage, far, near)
	}
}

// withTable puts a table in the place of the page's own of that title.
func withTable(t *testing.T, page, title, table string) string {
	t.Helper()
	before, rest, found := strings.Cut(page, title)
	if !found {
		t.Fatalf("%s has no table that begins with\n%s", exposurePage, title)
	}
	_, after, _ := strings.Cut("\n"+rest, "\n\n")
	return before + table + "\n" + after
}
