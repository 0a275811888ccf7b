package feed

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy/kvindex/zmtp"
)

// Do sends a request without a body to the engine and returns the response's body and status. The
// implementation bounds the body.
type Do func(ctx context.Context, method, target string) (body []byte, status int, err error)

// errNoSources means that the engine has no route that lists its event endpoints.
var errNoSources = errors.New("the engine does not report its event endpoint: give the endpoint (tcp://host:5557,tcp://host:5657)")

// Discover asks an engine where its events are, with one Spec per rank: vLLM at /kv_event_sources
// (0.32 and later), SGLang at /server_info. host is the backend's, and replaces the wildcards that
// engines bind.
func Discover(ctx context.Context, host string, do Do) ([]Spec, error) {
	specs, err := discoverVLLM(ctx, host, do)
	if !errors.Is(err, errNoSources) {
		return specs, err
	}
	return discoverSGLang(ctx, host, do)
}

// get reads a JSON page. It returns errNoSources if there is none.
func get(ctx context.Context, do Do, target string, into any) error {
	body, status, err := do(ctx, http.MethodGet, target)
	switch {
	case err != nil:
		return fmt.Errorf("ask %s: %w", target, err)
	case status == http.StatusNotFound || status == http.StatusMethodNotAllowed || status == http.StatusForbidden:
		return errNoSources
	case status != http.StatusOK:
		return fmt.Errorf("ask %s: status %d, expected 200", target, status)
	}
	if err := json.Unmarshal(body, into); err != nil {
		return fmt.Errorf("ask %s: expected a JSON object: %w", target, err)
	}
	return nil
}

// vllmSource is the kv-events-config of one rank.
type vllmSource struct {
	Enabled   *bool  `json:"enable_kv_cache_events"`
	Publisher string `json:"publisher"`
	Endpoint  string `json:"endpoint"`
	Replay    string `json:"replay_endpoint"`
	Topic     string `json:"topic"`
}

func discoverVLLM(ctx context.Context, host string, do Do) ([]Spec, error) {
	var sources map[string]vllmSource
	if err := get(ctx, do, "/kv_event_sources", &sources); err != nil {
		return nil, err
	}
	if len(sources) == 0 || len(sources) > maxRanks {
		return nil, fmt.Errorf("/kv_event_sources lists %d ranks, expected 1 to %d: start the engine with "+
			`--kv-events-config '{"enable_kv_cache_events":true,"publisher":"zmq","endpoint":"tcp://*:5557","replay_endpoint":"tcp://*:5657"}'`,
			len(sources), maxRanks)
	}
	var specs []Spec
	for name, source := range sources {
		rank, err := strconv.Atoi(name)
		if err != nil || rank < 0 || rank >= maxRanks {
			return nil, fmt.Errorf("/kv_event_sources: rank %.20q, expected a number from 0 to %d", name, maxRanks-1)
		}
		spec, err := source.spec(host, rank)
		if err != nil {
			return nil, fmt.Errorf("/kv_event_sources, rank %d: %w", rank, err)
		}
		specs = append(specs, spec)
	}
	slices.SortFunc(specs, func(a, b Spec) int { return cmp.Compare(a.Rank, b.Rank) })
	return offsetRankPorts(specs)
}

func (v *vllmSource) spec(host string, rank int) (Spec, error) {
	if (v.Enabled != nil && !*v.Enabled) || v.Publisher != "zmq" {
		return Spec{}, fmt.Errorf("enable_kv_cache_events %t, publisher %.20q: expected true and zmq in --kv-events-config",
			v.Enabled == nil || *v.Enabled, v.Publisher)
	}
	if !strings.HasPrefix(v.Endpoint, "ipc://") && !strings.Contains(v.Endpoint, "*") && !strings.Contains(v.Endpoint, "::") {
		return Spec{}, notListeningError(v.Endpoint)
	}
	endpoint, err := reachableEndpoint(v.Endpoint, host)
	if err != nil {
		return Spec{}, fmt.Errorf("endpoint: %w", err)
	}
	spec := Spec{Endpoint: endpoint, Topic: v.Topic, Rank: rank}
	if v.Replay != "" {
		if spec.Replay, err = reachableEndpoint(v.Replay, host); err != nil {
			return Spec{}, fmt.Errorf("replay_endpoint: %w", err)
		}
	}
	return spec, nil
}

// notListeningError reports an engine that connects to its subscriber instead of listening.
func notListeningError(endpoint string) error {
	return fmt.Errorf("the engine connects to %.100s and does not listen, since the endpoint has neither * nor ::: expected "+
		`"endpoint":"tcp://*:5557" in --kv-events-config, or let it connect to this gateway and give bind:tcp://0.0.0.0:PORT here`, endpoint)
}

// offsetRankPorts gives ranks their own ports where the engine listed the same for all.
func offsetRankPorts(specs []Spec) ([]Spec, error) {
	base := specs[0]
	for i := range specs[1:] {
		s := &specs[i+1]
		offset := s.Rank - base.Rank
		for _, e := range []struct{ own, base *string }{{&s.Endpoint, &base.Endpoint}, {&s.Replay, &base.Replay}} {
			if *e.own != *e.base || *e.own == "" {
				continue
			}
			list, err := Endpoints(*e.base, offset+1)
			if err != nil {
				return nil, err
			}
			*e.own = list[offset]
		}
	}
	return specs, nil
}

func discoverSGLang(ctx context.Context, host string, do Do) ([]Spec, error) {
	var info struct {
		Events *struct {
			Publisher string `json:"publisher"`
			Host      string `json:"endpoint_host"`
			Port      int    `json:"endpoint_port_base"`
			Replay    int    `json:"replay_endpoint_port_base"` // from 1.0 on; 0 for none
			Topic     string `json:"topic"`
			Ranks     int    `json:"dp_size"`
		} `json:"kv_events"`
	}
	if err := get(ctx, do, "/server_info", &info); err != nil {
		return nil, err
	}
	e := info.Events
	if e == nil {
		return nil, errNoSources
	}
	if e.Publisher != "zmq" {
		return nil, fmt.Errorf(`/server_info: kv_events publisher %.20q, expected zmq: start the engine with --kv-events-config '{"publisher":"zmq"}'`, e.Publisher)
	}
	bound := joinTCP(strings.Trim(e.Host, "[]"), e.Port)
	if !isWildcard(bound) {
		return nil, fmt.Errorf("/server_info: %w", notListeningError(bound))
	}
	ranks := func(port int) ([]string, error) {
		endpoint, err := reachableEndpoint(joinTCP(strings.Trim(e.Host, "[]"), port), host)
		if err != nil {
			return nil, err
		}
		return Endpoints(endpoint, max(e.Ranks, 1))
	}
	events, err := ranks(e.Port)
	if err != nil {
		return nil, fmt.Errorf("/server_info: kv_events: %w", err)
	}
	specs := make([]Spec, len(events))
	for rank := range specs {
		specs[rank] = Spec{Endpoint: events[rank], Topic: e.Topic, Rank: rank}
	}
	if e.Replay == 0 {
		return specs, nil
	}
	replays, err := ranks(e.Replay)
	if err != nil {
		return nil, fmt.Errorf("/server_info: kv_events: replay: %w", err)
	}
	for rank := range specs {
		specs[rank].Replay = replays[rank]
	}
	return specs, nil
}

// reachableEndpoint turns an engine's bind address into one to connect to. The backend's host
// replaces a wildcard, and also loopback unless the backend is on this machine.
func reachableEndpoint(bound, host string) (string, error) {
	if strings.HasPrefix(bound, "ipc://") {
		return bound, checkEndpoint(bound, false)
	}
	name, port, err := splitTCP(bound)
	if err != nil {
		return "", err
	}
	if name == "" || (isLoopback(name) && !isLoopback(host)) {
		name = strings.Trim(host, "[]")
	}
	endpoint := joinTCP(name, port)
	return endpoint, checkEndpoint(endpoint, false)
}

func isLoopback(host string) bool {
	a, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return host == "localhost" || err == nil && a.IsLoopback()
}

// maxRanks bounds the data-parallel ranks of one engine.
const maxRanks = 1024

// Endpoints returns the sockets of an engine's data-parallel ranks. Each rank adds its number to
// the event port and the replay port. The two ranges overlap if their bases are too close, so they
// are usually 100 apart.
func Endpoints(endpoint string, ranks int) ([]string, error) {
	if ranks < 1 || ranks > maxRanks {
		return nil, fmt.Errorf("endpoints of %d ranks: expected 1 to %d", ranks, maxRanks)
	}
	if _, _, err := zmtp.Address(endpoint, true); err != nil {
		return nil, err
	}
	if ranks == 1 {
		return []string{endpoint}, nil
	}
	host, port, err := splitTCP(endpoint)
	if err != nil {
		return nil, fmt.Errorf("%d ranks at %s: only tcp endpoints have room for more than one rank: %w", ranks, endpoint, err)
	}
	if port+ranks-1 > 65535 {
		return nil, fmt.Errorf("%d ranks at %s: the last would have port %d, expected at most 65535", ranks, endpoint, port+ranks-1)
	}
	list := make([]string, ranks)
	for i := range list {
		list[i] = joinTCP(cmp.Or(host, "*"), port+i)
	}
	return list, nil
}

// splitTCP parses tcp://host:port, as an engine may bind it. The host is empty for a wildcard.
func splitTCP(endpoint string) (host string, port int, err error) {
	network, address, err := zmtp.Address(endpoint, true)
	if err != nil {
		return "", 0, err
	}
	if network != "tcp" {
		return "", 0, fmt.Errorf("%q: expected tcp://host:port", endpoint)
	}
	host, number, _ := net.SplitHostPort(address) // Address has joined them
	if host == "0.0.0.0" || host == "::" {
		host = ""
	}
	port, err = strconv.Atoi(number)
	return host, port, err
}

func joinTCP(host string, port int) string {
	return "tcp://" + net.JoinHostPort(host, strconv.Itoa(port))
}
