package engine

import (
	"fmt"
	"net/http"
)

var errContextExceeded = &apiError{Status: http.StatusInternalServerError, Kind: "server_error", Message: "Context size has been exceeded."}

func (s *Server) addLlamaCppRoutes(mux *http.ServeMux) {
	mux.HandleFunc("GET /metrics", s.llamaCppMetrics)
	mux.HandleFunc("GET /props", s.plain(func(*call) (any, error) {
		p := s.cfg.Profile
		return map[string]any{"total_slots": p.MaxSeqs, "default_generation_settings": map[string]int{"n_ctx": p.KVTokens}}, nil
	}))
}

// llamaCppMetrics has no gauge of the memory. A prompt's uncached tokens count at its first token, and an answer counts at its end.
func (s *Server) llamaCppMetrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4")
	write := func(name, kind string, value any) {
		_, _ = fmt.Fprintf(w, "# TYPE llamacpp:%s %s\nllamacpp:%[1]s %[3]d\n", name, kind, value)
	}
	stats, shown := s.exported()
	write("prompt_tokens_total", "counter", stats.Started.Prompt-stats.Started.Cached)
	write("tokens_predicted_total", "counter", stats.Ended.Output)
	write("n_decode_total", "counter", stats.Steps)
	write("requests_processing", "gauge", shown.running)
	write("requests_deferred", "gauge", shown.queued)
}

// llamaCppTimings returns the member with which llama.cpp ends each choice of a stream, without its times. It is empty for other
// chunks and other engines.
func (s *Server) llamaCppTimings(j *job) string {
	if !s.cfg.LlamaCpp || !j.done {
		return ""
	}
	return fmt.Sprintf(`,"timings":{"cache_n":%d,"prompt_n":%d,"predicted_n":%d}`, j.cached, len(j.prompt)-j.cached, j.produced)
}
