package testbed

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"kvca/bench/sim/load"
	"kvca/proxy/status/clusterstatus"
)

// Gateway is a started gateway. Close ends it.
type Gateway struct {
	Name string
	// Addr is where it serves clients, Admin where it serves what else it does.
	Addr, Admin string
	// Token is the token of the admin API, "" for none.
	Token string
	// Started is how long it took until it had served a request.
	Started time.Duration
	*Child
}

// startTime is how long a gateway may take until it serves.
const startTime = 60 * time.Second

// StartGateway starts a gateway and returns when it has served a request of the
// model that the probe is for.
func StartGateway(ctx context.Context, name string, e *Env, probe []byte) (*Gateway, error) {
	ports, err := FreePorts(2)
	if err != nil {
		return nil, err
	}
	args, err := recipes[name](e, ports[0], ports[1])
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	began := time.Now()
	child, err := StartChild(ctx, ChildSpec{Name: name, Args: args, Dir: e.Dir})
	if err != nil {
		return nil, err
	}
	r := &Gateway{Name: name, Addr: local(ports[0]), Admin: local(ports[1]), Child: child}
	if err := child.Await(ctx, startTime, func() error { return load.Once(r.Addr, probe, 5*time.Second) }); err != nil {
		child.Close()
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	r.Started = time.Since(began)
	return r, nil
}

// Ready asks kvca whether it may be sent requests; nil says yes.
func (r *Gateway) Ready(ctx context.Context) error {
	_, err := r.get(ctx, "/readyz")
	return err
}

// Explain asks kvca how it would route a chat, which it doesn't send.
func (r *Gateway) Explain(ctx context.Context, body []byte) (d Explained, err error) {
	text, err := r.ask(ctx, http.MethodPost, "/explain", bytes.NewReader(body))
	if err != nil {
		return d, err
	}
	if err := json.Unmarshal(text, &d); err != nil {
		return d, fmt.Errorf("read decision: %w", err)
	}
	return d, nil
}

// DrainBackend keeps new requests from a backend of kvca's, or ends that.
func (r *Gateway) DrainBackend(ctx context.Context, id string, on bool) error {
	what := map[bool]string{true: "/drain", false: "/undrain"}[on]
	_, err := r.ask(ctx, http.MethodPost, "/backends/"+id+what, nil)
	return err
}

// Profile returns a CPU profile of kvca, of less than 10 s.
func (r *Gateway) Profile(ctx context.Context, d time.Duration) ([]byte, error) {
	return r.get(ctx, fmt.Sprintf("/debug/pprof/profile?seconds=%.0f", d.Seconds()))
}

// Explained has the fields of an /explain answer that are used.
type Explained struct {
	Backend       string `json:"backend"`
	ChainBlocks   int    `json:"chain_blocks"`
	MatchedBlocks int    `json:"matched_blocks"`
	Candidates    []struct {
		Backend       string `json:"backend"`
		Eligible      bool   `json:"eligible"`
		MatchedBlocks int    `json:"matched_blocks"`
	} `json:"candidates"`
}

func (r *Gateway) get(ctx context.Context, path string) ([]byte, error) {
	return r.ask(ctx, http.MethodGet, path, nil)
}

// ask asks the admin address.
func (r *Gateway) ask(ctx context.Context, method, path string, body io.Reader) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "http://"+r.Admin+path, body)
	if err != nil {
		return nil, fmt.Errorf("ask %s for %s: %w", r.Name, path, err)
	}
	if r.Token != "" {
		req.Header.Set("Authorization", "Bearer "+r.Token)
	}
	req.Close = true // a kept connection would count among kvca's goroutines
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, fmt.Errorf("ask %s for %s: %w", r.Name, path, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, 16<<20))
	if err != nil {
		return nil, fmt.Errorf("ask %s for %s: %w", r.Name, path, err)
	}
	if resp.StatusCode/100 != 2 {
		return nil, fmt.Errorf("ask %s for %s: status %d: %.200s", r.Name, path, resp.StatusCode, text)
	}
	return text, nil
}

// ErrNotInstalled means that a gateway's program is not on this machine.
var ErrNotInstalled = errors.New("not installed")

// Env is what gateways are started with.
type Env struct {
	// Kvca and Self are the paths of kvca and of this program, which has the bare
	// proxy as a subcommand.
	Kvca, Self string
	// Venvs holds a Python environment per peer.
	Venvs string
	// Dir takes logs and configuration.
	Dir string
	// Backends are base URLs.
	Backends []string
	// KvcaFlags are added to kvca's command line.
	KvcaFlags []string
}

// recipe makes the command line of a gateway that serves clients on port, and
// whatever it serves beside them on second.
type recipe func(e *Env, port, second int) (args []string, err error)

var recipes = map[string]recipe{
	"kvca":             kvca,
	Production:         kvcaProduction,
	"plain":            plainRecipe,
	"nginx":            nginx,
	"smg":              smg,
	"sglang-router":    sglang,
	"vllm-router":      vllm("cache_aware"),
	"vllm-router-hash": vllm("consistent_hash"),
	"kvca-round-robin": kvcaPolicy("round-robin"),
	"kvca-two-phase":   kvcaPolicy("two-phase"),
}

// Peers are the Python packages that can be installed, each in its own
// environment, since two of them bring programs of the same name.
func Peers() []string { return []string{"smg", "sglang-router", "vllm-router"} }

// GatewayNames are all gateways, in the order in which tables list them.
func GatewayNames() []string {
	return []string{"kvca", Production, "plain", "nginx", "vllm-router-hash", "sglang-router", "smg", "vllm-router"}
}

// ChooseGateways reads a list of names: "all", or names with commas between them.
func ChooseGateways(list string) ([]string, error) {
	if list == "all" {
		return GatewayNames(), nil
	}
	names := strings.Split(list, ",")
	for _, n := range names {
		if recipes[n] == nil {
			return nil, fmt.Errorf("gateway %q is unknown, want some of %s", n, strings.Join(GatewayNames(), ", "))
		}
	}
	return slices.Compact(names), nil
}

func kvca(e *Env, port, admin int) ([]string, error) {
	if _, err := exec.LookPath(e.Kvca); err != nil {
		return nil, fmt.Errorf("%s: %w (build it first)", e.Kvca, ErrNotInstalled)
	}
	args := []string{e.Kvca, "serve", "--listen", local(port), "--admin", local(admin), "--log-level", "warn"}
	for i, b := range e.Backends {
		args = append(args, "--backend", fmt.Sprintf("fake-%d=%s", i, b))
	}
	return append(args, e.KvcaFlags...), nil
}

func kvcaPolicy(policy string) recipe {
	return func(e *Env, port, admin int) ([]string, error) {
		args, err := kvca(e, port, admin)
		return append(args, "--policy", policy), err
	}
}

// Production names kvca with tenants, their salts, an alias and an access log. Its clients send TenantKey(0), and name ProductionAlias for
// the model "fake".
const Production, ProductionAlias = "kvca-production", "alias"

func kvcaProduction(e *Env, port, admin int) ([]string, error) {
	keys := filepath.Join(e.Dir, "keys.yaml")
	args, err := kvca(e, port, admin)
	args = append(args, "--keys-file", keys, "--alias", ProductionAlias+"=fake", "--access-log", filepath.Join(e.Dir, "access.log"))
	return args, errors.Join(err, os.WriteFile(keys, append(KeysFile(10), "anonymous: {}\n"...), 0o600)) // StartGateway's probe has no key
}

// TenantKey is the API key of a tenant of KeysFile.
func TenantKey(i int) string { return fmt.Sprint("key-", i) }

// KeysFile has the tenants team-0, team-1 and so on. By default each gets a cache salt of its own.
func KeysFile(tenants int) []byte {
	text := []byte("tenants:\n")
	for i := range tenants {
		text = fmt.Appendf(text, "  - {name: team-%d, keys: [\"sha256:%x\"]}\n", i, sha256.Sum256([]byte(TenantKey(i))))
	}
	return text
}

func plainRecipe(e *Env, port, _ int) ([]string, error) {
	return []string{e.Self, "plain", "-listen", local(port), "-backends", strings.Join(e.Backends, ",")}, nil
}

func smg(e *Env, port, metrics int) ([]string, error) {
	return python(e, "smg", append([]string{"smg", "launch"}, routerFlags(e, port, metrics, "cache_aware", "warn")...))
}

func sglang(e *Env, port, metrics int) ([]string, error) {
	return python(e, "sglang-router", append([]string{"sglang-router", "launch"}, routerFlags(e, port, metrics, "cache_aware", "warn")...))
}

func vllm(policy string) recipe {
	return func(e *Env, port, metrics int) ([]string, error) {
		return python(e, "vllm-router", append([]string{"vllm-router"}, routerFlags(e, port, metrics, policy, "warning")...))
	}
}

// routerFlags are those that the three routers have in common. Logging is
// quiet for all, as it is for kvca.
func routerFlags(e *Env, port, metrics int, policy, logLevel string) []string {
	args := []string{
		"--host", "127.0.0.1", "--port", strconv.Itoa(port), "--prometheus-port", strconv.Itoa(metrics),
		"--policy", policy, "--log-level", logLevel, "--worker-urls",
	}
	return append(args, e.Backends...)
}

// python puts the program of an environment in front of its arguments.
func python(e *Env, environment string, args []string) ([]string, error) {
	program := filepath.Join(e.Venvs, environment, "bin", args[0])
	if _, err := exec.LookPath(program); err != nil {
		return nil, ErrNotInstalled
	}
	return append([]string{program}, args[1:]...), nil
}

func local(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

// installTime bounds the installation of one peer.
const installTime = 5 * time.Minute

// InstallPeers installs one of Peers from the Python package index into an
// environment of its own below venvs. Only built packages are taken.
func InstallPeers(ctx context.Context, peer, venvs string, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, installTime)
	defer cancel()
	dir := filepath.Join(venvs, peer)
	for _, args := range [][]string{
		{"python3", "-m", "venv", dir},
		{
			filepath.Join(dir, "bin", "pip"), "install", "--quiet", "--upgrade", "--disable-pip-version-check",
			"--only-binary", ":all:", peer,
		},
	} {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Stdout, cmd.Stderr = out, out
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("install %s: %w", peer, err)
		}
	}
	return nil
}

// Status is the answer of /cluster/status.
type Status clusterstatus.Status

// Load says what load is left, "" for none.
func (s *Status) Load() string {
	var left []string
	for _, b := range s.Backends {
		if b.Active != 0 || b.NovelBlocks != 0 {
			left = append(left, fmt.Sprintf("%s: %d active, %d novel blocks", b.ID, b.Active, b.NovelBlocks))
		}
	}
	if s.Reservations.Held != 0 {
		left = append(left, fmt.Sprintf("%d reservations held", s.Reservations.Held))
	}
	if s.BlockMap.Tentative != 0 {
		left = append(left, fmt.Sprintf("%d tentative locations", s.BlockMap.Tentative))
	}
	return strings.Join(left, "; ")
}

// Status fetches /cluster/status.
func (r *Gateway) Status(ctx context.Context) (*Status, error) {
	text, err := r.get(ctx, "/cluster/status")
	if err != nil {
		return nil, err
	}
	s := &Status{}
	if err := json.Unmarshal(text, s); err != nil {
		return nil, fmt.Errorf("read status: %w", err)
	}
	return s, nil
}

const nginxHead = `worker_processes auto;
daemon off;
pid %[1]s/nginx.pid;
error_log %[1]s/nginx-error.log crit;
events { worker_connections 4096; }
http {
  access_log off;
  client_max_body_size 64m;
  client_body_buffer_size 1m;
  client_body_temp_path %[1]s/nginx-body;
  proxy_temp_path %[1]s/nginx-proxy;
  fastcgi_temp_path %[1]s/nginx-fastcgi;
  uwsgi_temp_path %[1]s/nginx-uwsgi;
  scgi_temp_path %[1]s/nginx-scgi;
  keepalive_requests 100000000;
  upstream backends {
    least_conn;
    keepalive 256;
    keepalive_requests 100000000;
`

const nginxTail = `  }
  server {
    listen %s;
    location / {
      proxy_pass http://backends;
      proxy_http_version 1.1;
      proxy_set_header Connection "";
      proxy_buffering off;
      proxy_read_timeout 600s;
    }
  }
}
`

// nginx proxies without looking at anything: least connections, connections to
// backends kept, chunks passed on as they come.
func nginx(e *Env, port, _ int) ([]string, error) {
	program, err := exec.LookPath("nginx")
	if err != nil {
		return nil, ErrNotInstalled
	}
	var b strings.Builder
	if os.Geteuid() == 0 {
		b.WriteString("user root;\n") // the workers write below Dir
	}
	fmt.Fprintf(&b, nginxHead, e.Dir)
	for _, backend := range e.Backends {
		fmt.Fprintf(&b, "    server %s;\n", strings.TrimPrefix(backend, "http://"))
	}
	fmt.Fprintf(&b, nginxTail, local(port))
	path := filepath.Join(e.Dir, "nginx.conf")
	if err := os.WriteFile(path, []byte(b.String()), 0o600); err != nil {
		return nil, fmt.Errorf("configure nginx: %w", err)
	}
	return []string{program, "-e", filepath.Join(e.Dir, "nginx-error.log"), "-p", e.Dir, "-c", path}, nil
}

// GatewayVersion is what a gateway calls its version, "" where it can't be told.
func GatewayVersion(ctx context.Context, name string, e *Env) string {
	switch {
	case strings.HasPrefix(name, "kvca"):
		return strings.Join(strings.Fields(firstLine(ctx, e.Kvca, "version"))[1:], " ")
	case name == "plain":
		return runtime.Version()
	case name == "nginx":
		_, version, _ := strings.Cut(firstLine(ctx, "nginx", "-v"), "nginx/")
		return version
	default:
		return packageVersion(e, strings.TrimSuffix(name, "-hash"))
	}
}

// firstLine returns the first line of a program's output, or "unknown".
func firstLine(ctx context.Context, program string, args ...string) string {
	text, err := exec.CommandContext(ctx, program, args...).CombinedOutput()
	line, _, _ := strings.Cut(string(text), "\n")
	if err != nil || strings.TrimSpace(line) == "" {
		return "unknown"
	}
	return line
}

// packageVersion reads it from the name of the package's metadata, since asking
// the program would mean starting Python.
func packageVersion(e *Env, name string) string {
	stem := strings.ReplaceAll(name, "-", "_") + "-"
	found, err := filepath.Glob(filepath.Join(e.Venvs, name, "lib/python*/site-packages", stem+"*.dist-info"))
	if err != nil || len(found) == 0 {
		return ""
	}
	return strings.TrimSuffix(strings.TrimPrefix(filepath.Base(found[0]), stem), ".dist-info")
}

// NewPlainProxy makes a proxy over the backends with the given base URLs.
func NewPlainProxy(backends []string) (http.Handler, error) {
	targets := make([]*url.URL, len(backends))
	for i, b := range backends {
		u, err := url.Parse(b)
		if err != nil {
			return nil, fmt.Errorf("parse backend %s: %w", b, err)
		}
		targets[i] = u
	}
	if len(targets) == 0 {
		return nil, errors.New("no backend given")
	}
	var turn atomic.Uint64
	return &httputil.ReverseProxy{
		Rewrite:       func(r *httputil.ProxyRequest) { r.SetURL(targets[turn.Add(1)%uint64(len(targets))]) },
		Transport:     transport(),
		FlushInterval: -1,
		ErrorLog:      log.New(io.Discard, "", 0),
	}, nil
}

// transport keeps connections alive, which the default one does for two per
// backend only; without that the floor would be far too high.
func transport() *http.Transport {
	return &http.Transport{
		MaxIdleConnsPerHost: 256,
		IdleConnTimeout:     30 * time.Second,
		DisableCompression:  true,
	}
}
