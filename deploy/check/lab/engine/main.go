// Engine is the fake inference server of the lab's pods, on port 8000. On SIGTERM it closes the port
// and finishes its answers; the pod's grace period bounds that.
package main

import (
	"context"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"os/signal"
	"syscall"
	"time"
)

const (
	model = "llama"
	// tokenTime is how long an engine takes for one token.
	tokenTime = 250 * time.Millisecond
	// loadingTime is how long an engine takes to open its port.
	loadingTime = 2 * time.Second
	// finished is in every whole answer.
	finished = `"finish_reason":"length"`
)

func main() {
	if err := serve(); err != nil {
		log.Fatal(err)
	}
}

func serve() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /v1/models", func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"object":"list","data":[{"id":"`+model+`","object":"model"}]}`)
	})
	mux.HandleFunc("POST /v1/chat/completions", generate)
	time.Sleep(loadingTime)
	server := &http.Server{Addr: ":8000", Handler: mux, ReadHeaderTimeout: time.Minute}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return server.Shutdown(context.Background())
	}
}

func generate(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Stream    bool `json:"stream"`
		MaxTokens int  `json:"max_tokens"`
	}
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if !request.Stream {
		time.Sleep(time.Duration(request.MaxTokens) * tokenTime)
		w.Header().Set("Content-Type", "application/json")
		io.WriteString(w, `{"choices":[{"index":0,"message":{"role":"assistant","content":"a"},`+finished+`}]}`)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	for i := 0; i < request.MaxTokens && r.Context().Err() == nil; i++ {
		time.Sleep(tokenTime)
		io.WriteString(w, `data: {"choices":[{"index":0,"delta":{"content":"a"}}]}`+"\n\n")
		w.(http.Flusher).Flush()
	}
	io.WriteString(w, `data: {"choices":[{"index":0,"delta":{},`+finished+"}]}\n\ndata: [DONE]\n\n")
}
