package engine

import (
	"cmp"
	"net"
	"net/http"
	"strconv"
	"strings"
)

// SGLang makes a server answer as SGLang 1.0.1 does: its routes, metrics, events, keys and ways of refusing. Successful answers
// of the vendors' APIs and of /tokenize keep vLLM's members.
type SGLang struct {
	// APIKey is --api-key, and AdminKey is --admin-api-key. "": none.
	APIKey, AdminKey string
	// TellsSlots puts Profile.MaxSeqs into /server_info, as the real engine does.
	TellsSlots bool
}

const (
	sglangVersion        = "1.0.1"
	defaultBootstrapPort = 8998
	weightsPath          = "/update_weights_from_disk"
	flushPath            = "/flush_cache"
)

// playsSGLang reports whether the server answers as SGLang.
func (s *Server) playsSGLang() bool { return s.cfg.SGLang != nil }

func (s *Server) addSGLangRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST "+generatePath, s.inference(&s.faults, scheduled((*call).generate)))
	mux.HandleFunc("POST /abort_request", s.plain((*call).abort))
	mux.HandleFunc("GET /ready", s.health)
	mux.HandleFunc("GET /health_generate", s.health)
	mux.HandleFunc("GET /model_info", s.plain((*call).modelInfo))
	mux.HandleFunc("GET /server_info", s.plain((*call).serverInfo))
	mux.HandleFunc("GET /v1/loads", s.plain((*call).loads))
	mux.HandleFunc("GET /metrics", s.sglangMetrics)
	for _, path := range []string{flushPath, weightsPath} {
		mux.HandleFunc("POST "+path, s.plain(func(*call) (any, error) {
			if !s.clearIfIdle() {
				return nil, badRequest("", "Cache not flushed because there are pending requests.")
			}
			return map[string]bool{"success": true}, nil
		}))
	}
}

// checkKey returns the status with which a request is refused for its key, or 0. With an admin key, control requests take that
// one alone. Without one, weights can't be changed.
func (c *SGLang) checkKey(r *http.Request) int {
	want := c.APIKey
	switch path := r.URL.Path; {
	case strings.HasPrefix(path, "/health"), path == "/ready", path == "/metrics", strings.HasPrefix(path, "/sim/"):
		return 0
	case path == weightsPath && c.AdminKey == "":
		return http.StatusForbidden
	case path == weightsPath, path == flushPath:
		want = cmp.Or(c.AdminKey, want)
	}
	if want != "" && r.Header.Get("Authorization") != "Bearer "+want {
		return http.StatusUnauthorized
	}
	return 0
}

// modelInfo answers GET /model_info, where SGLang tells its role.
func (c *call) modelInfo() (any, error) {
	mode := cmp.Or(string(c.s.cfg.Transfer.Role), "null")
	return map[string]any{"model_path": c.s.cfg.Model, "is_generation": true, "disaggregation_mode": mode}, nil
}

// serverInfo answers GET /server_info. It names the first rank's event ports, so several ranks need ports other than 0.
func (c *call) serverInfo() (any, error) {
	cfg := &c.s.cfg
	info := map[string]any{
		"version": sglangVersion, "dp_size": cfg.Ranks, "page_size": cfg.Profile.BlockTokens, "kv_events": nil,
		"disaggregation_bootstrap_port": cmp.Or(portOf(cfg.Transfer.Bootstrap), defaultBootstrapPort),
	}
	if cfg.SGLang.TellsSlots {
		info["internal_states"] = []map[string]int{{"effective_max_running_requests_per_dp": cfg.Profile.MaxSeqs}}
	}
	if endpoint, replay := c.s.EventSockets(); endpoint != "" {
		events := map[string]any{
			"publisher": "zmq", "endpoint_host": "*", "endpoint_port_base": portOf(endpoint), "topic": "",
			"block_size": cfg.Profile.BlockTokens, "dp_size": cfg.Ranks,
		}
		if replay != "" {
			events["replay_endpoint_port_base"] = portOf(replay)
		}
		info["kv_events"] = events
	}
	return info, nil
}

// portOf returns the port of an address or a tcp:// endpoint, or 0.
func portOf(address string) int {
	_, text, _ := net.SplitHostPort(strings.TrimPrefix(address, "tcp://"))
	port, _ := strconv.Atoi(text)
	return port
}

// loads answers GET /v1/loads.
func (c *call) loads() (any, error) {
	var loads []any
	for i, r := range c.s.ranks {
		st := r.state()
		loads = append(loads, map[string]any{
			"dp_rank": i, "num_running_reqs": st.Running, "num_waiting_reqs": st.Queued,
			"max_total_num_tokens": c.s.cfg.Profile.KVTokens, "token_usage": st.KVUsage,
		})
	}
	return map[string]any{"version": sglangVersion, "process_start_time": c.s.born.Unix(), "loads": loads}, nil
}

// shareCachedTokens gives each choice the hits of the last one. SGLang caches a prompt before it runs several choices, so even a
// new prompt is reported as cached.
func shareCachedTokens(jobs []*job) {
	for i := len(jobs) - 2; i >= 0; i-- {
		if next := jobs[i+1]; next.digest == jobs[i].digest {
			jobs[i].cached = max(jobs[i].cached, next.cached)
		}
	}
}
