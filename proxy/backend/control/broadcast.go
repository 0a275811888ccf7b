package control

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"kvca/internal/panics"
	"kvca/proxy/backend"
	"kvca/proxy/backend/health"
	"kvca/proxy/backend/upstream"
	"kvca/router/fleet"
)

const (
	// timeout bounds a command. Loading the weights of a large model takes minutes.
	timeout = 30 * time.Minute
	// clearTimeout bounds the clearing of caches that follows a command, even if its caller has
	// left.
	clearTimeout = 5 * time.Minute
	// maxAnswerBytes is how much of each engine's response is kept.
	maxAnswerBytes = 16 << 10
)

// Request is a command as each engine gets it. Broadcast changes no part of it.
type Request struct {
	Command
	Method, Target string
	Header         http.Header
	Body           []byte
	// AsAdmin sends the command with each backend's admin key.
	AsAdmin bool
	// State records the adapters and weights that the command sets. It must not be nil, and neither
	// must Pool.
	State *StateTracker
	Pool  *backend.Pool
	// Model is the one that the command names, "" for none.
	Model string
	// IsLocal says that the caller sends the command to the other nodes' engines separately.
	IsLocal bool
}

// Result is one engine's result for a command.
type Result struct {
	Backend string `json:"backend,omitempty"`
	Worker  string `json:"worker,omitempty"` // the engine's URL
	Node    string `json:"node,omitempty"`   // a peer that routes to it, if this node does not
	Success bool   `json:"success"`
	Status  int    `json:"status,omitempty"` // 0 if it did not respond
	// Unchanged marks a success of an engine that rejected the command because it was in the wanted
	// state already.
	Unchanged bool `json:"unchanged,omitempty"`
	// Response is the engine's JSON, or its text as a JSON string.
	Response json.RawMessage `json:"response,omitempty"`
	Error    string          `json:"error,omitempty"` // contains no address
	// OfNode marks a failure of Node itself, or of an unnamed peer. It does not count as an engine.
	OfNode bool `json:"-"`

	flushed bool // the engine has cleared its own cache
	ran     bool // the command succeeded, even if clearing caches failed
	endedAt time.Time
}

// Broadcast sends the request to all backends and returns their results in that order. They get it
// at the same time, since engines may wait for each other in a weight update. news is for the other
// nodes.
func Broadcast(ctx context.Context, backends []*backend.Backend, r *Request) (results []Result, news News) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if r.EngineBody != nil {
		r = new(*r)
		r.Body = r.EngineBody(r.Body)
	}
	arguments, cache := r.arguments(), KeepsCache
	if r.ReadCacheEffect != nil {
		cache = r.ReadCacheEffect(arguments)
	}
	results = make([]Result, len(backends))
	targets := targetsOf(backends)
	if cache == ClearsTiers && r.ReadWeights != nil {
		// The requests that wait for the update would read the store at once, before it can be
		// cleared afterwards.
		atEach(backends, func(_ int, b *backend.Backend) { r.clearStorage(ctx, b) })
	}
	atEach(backends, func(i int, b *backend.Backend) { results[i] = r.sendTo(ctx, b, cache) })
	clearing, stopClearing := context.WithTimeout(context.WithoutCancel(ctx), clearTimeout)
	defer stopClearing()
	atEach(backends, func(i int, b *backend.Backend) { r.finishClearing(clearing, b, cache, &results[i]) })
	switch {
	case r.Adapter == LoadsAdapter:
		r.State.finishLoad(context.WithoutCancel(ctx), targets, readAdapter(arguments), results)
	case r.Adapter == UnloadsAdapter:
		r.State.finishUnload(targets, readAdapter(arguments), results)
	case r.ReadWeights != nil:
		if u := r.ReadWeights(arguments); u != nil {
			news = r.State.noteWeights(r, u, targets, results)
			JudgeAll(r.Pool)
		}
	}
	if r.ChangesModels {
		backend.ReadModels(backends)
	}
	return results, news
}

// atEach calls f for all backends at the same time, and waits for that.
func atEach(backends []*backend.Backend, f func(i int, b *backend.Backend)) {
	var calls panics.Group
	for i, b := range backends {
		calls.Go(func() { f(i, b) })
	}
	calls.Wait()
}

func targetsOf(backends []*backend.Backend) []target {
	targets := make([]target, len(backends))
	for i, b := range backends {
		inventory := b.Reported().Inventory()
		targets[i] = target{b, inventory.Bases, inventory.StartedAt}
	}
	return targets
}

// succeeded returns the targets whose results are successes.
func succeeded(targets []target, results []Result) (done []target) {
	for i, b := range targets {
		if results[i].Success {
			done = append(done, b)
		}
	}
	return done
}

func (r *Request) arguments() Arguments {
	_, rawQuery, _ := strings.Cut(r.Target, "?")
	query, _ := url.ParseQuery(rawQuery) // returns the well-formed parameters
	return Arguments{Query: query, Body: r.Body}
}

// sender returns the function that sends to the engine with the right key.
func (r *Request) sender(b *backend.Backend) func(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error) {
	if r.AsAdmin {
		return b.DoAsAdmin
	}
	return b.DoCommand
}

// sendTo sends the command to one engine. If the engine has lost its prompts, or may have because
// its response is incomplete, all nodes forget what it held.
func (r *Request) sendTo(ctx context.Context, b *backend.Backend, cache CacheEffect) Result {
	result := Result{Backend: b.ID(), Worker: b.Config().URL}
	end := b.BeginCommand(r.Effect)
	defer func() { end(result.Success) }()
	send, arguments := r.sender(b), r.arguments()
	resp, err := send(ctx, r.Method, arguments.withTiers(r.Target), r.Header, r.Body)
	// Otherwise is another path of the same command.
	if err == nil && r.Otherwise != "" && backend.LacksPath(resp) {
		resp.Body.Close()
		resp, err = send(ctx, http.MethodPost, arguments.withTiers(r.Otherwise), r.Header, nil)
	}
	result.endedAt = time.Now()
	if upstream.Classify(err, 0) == upstream.ConnectFailure {
		result.Error = "the engine could not be reached"
		return result
	}
	if err == nil {
		err = result.read(resp)
	}
	if err != nil {
		result.Error = "the engine's response was incomplete, so the engine may have run the command"
	}
	result.ran = result.Success
	result.flushed = result.Success && cache.isFlush()
	if cache.voids(b) && (result.Success || err != nil) {
		b.ReportFlush()
	}
	return result
}

// read reads and closes the response. Engines report some failures under status 200.
func (r *Result) read(resp *http.Response) error {
	defer resp.Body.Close()
	r.Status = resp.StatusCode
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswerBytes))
	if err != nil {
		return err
	}
	r.Response = text
	if !json.Valid(text) {
		r.Response, _ = json.Marshal(string(text)) // a string: can't fail
	}
	switch {
	case r.Status/100 != 2:
		r.Error = fmt.Sprintf("the engine returned status %d", r.Status)
	case reportsFailure(text):
		r.Error = "the engine reported a failure"
	default:
		r.Success = true
	}
	return nil
}

// reportsFailure reports whether a JSON object, which may be truncated, says that the command has
// failed, or that the new weights don't match their checksums.
func reportsFailure(text []byte) bool {
	decoder := json.NewDecoder(bytes.NewReader(text))
	if first, _ := decoder.Token(); first != json.Delim('{') {
		return false
	}
	for decoder.More() {
		name, err := decoder.Token()
		var value json.RawMessage
		if err != nil || decoder.Decode(&value) != nil {
			return false
		}
		if (name == "success" || name == "match") && string(value) == "false" {
			return true
		}
	}
	return false
}

// Report returns the status and the JSON fields of the response to a command with at least one
// result. The status is 200 if all engines succeeded, the engines' status if all gave the same 4xx,
// and else 502. After a success the response keeps the fields of the first engine that ran the
// command, so a script for one engine can read the response.
func Report(results []Result) (status int, members map[string]any) {
	failed := slices.DeleteFunc(slices.Clone(results), func(r Result) bool { return r.Success })
	succeeded := len(results) - len(failed)
	engines := count(results, func(r Result) bool { return !r.OfNode })
	message := fmt.Sprintf("The command succeeded at %d of %d engines.", succeeded, engines)
	if n := count(results, func(r Result) bool { return r.Unchanged }); n > 0 {
		message += fmt.Sprintf(" It changed nothing at %d of them.", n)
	}
	members = map[string]any{"success": len(failed) == 0, "status": "success", "message": message}
	if first := slices.IndexFunc(results, func(r Result) bool { return !r.Unchanged }); len(failed) == 0 && first >= 0 {
		var own map[string]json.RawMessage
		_ = json.Unmarshal(results[first].Response, &own) // plain text has no fields
		for name, value := range own {
			members[name] = value
		}
	}
	members["results"] = results
	members["total_workers"] = engines
	// These two are sglang-router's names.
	members["workers_flushed"] = count(results, func(r Result) bool { return r.flushed })
	members["total_http_workers"] = engines
	if len(failed) == 0 {
		return http.StatusOK, members
	}
	members["error"] = message + " First failure: " + failed[0].Error + "."
	members["failed"] = failed
	members["status"] = "partial_success"
	if succeeded == 0 {
		members["status"] = "failure"
	}
	status = failed[0].Status
	if status/100 != 4 || slices.ContainsFunc(results, func(r Result) bool { return r.Success || r.Status != status }) {
		status = http.StatusBadGateway
	}
	return status, members
}

func count(results []Result, matches func(Result) bool) (n int) {
	for _, r := range results {
		if matches(r) {
			n++
		}
	}
	return n
}

// Anonymize removes the engines' URLs and IDs, which are addresses by default, and the nodes'
// names.
func Anonymize(results []Result) {
	for i := range results {
		results[i].Backend = ""
		results[i].Worker = ""
		results[i].Node = ""
	}
}

// PeerBackend is an engine that another node of the cluster routes to.
type PeerBackend struct {
	Node, ID, URL string
	// Models are the names that it may serve; empty if they are unknown.
	Models []string
}

// Unlisted returns a failure for each backend that may or may not serve a command's model.
func Unlisted(pool *backend.Pool) (missed []Result) {
	for _, b := range pool.Backends() {
		s := b.Status()
		if len(s.Models) == 0 && (b.Facts().Standing() != fleet.Available || s.Reason == health.ReasonNoModelList) {
			missed = append(missed, Result{
				Backend: s.ID, Worker: s.URL,
				Error: "the engine has not listed its models, so it may serve this one and did not get the command",
			})
		}
	}
	return missed
}

// OnlyAtPeers returns a failure for each engine that may serve the model, or any for "", and is not
// in the pool. The command is not sent there: this node lacks their keys, and may not reach them.
// complete says whether all peers have listed their backends.
func OnlyAtPeers(pool *backend.Pool, model string, peers []PeerBackend, complete bool) (missed []Result) {
	ids, addresses := make(map[string]bool), make(map[string]bool)
	for _, b := range pool.Backends() {
		ids[b.ID()] = true
		addresses[b.Config().Address()] = true
	}
	for _, b := range peers {
		address := backend.Config{URL: b.URL}.Address()
		if ids[b.ID] || addresses[address] || model != "" && len(b.Models) > 0 && !slices.Contains(b.Models, model) {
			continue
		}
		ids[b.ID] = true
		addresses[address] = true
		missed = append(missed, Result{
			Backend: b.ID, Worker: b.URL, Node: b.Node,
			Error: "only another node routes to the engine, so it did not get the command; ?local=true leaves such engines out",
		})
	}
	if !complete {
		missed = append(missed, Result{OfNode: true, Error: "another node has not listed its engines yet, so some may not have received the command; ?local=true leaves them out"})
	}
	return missed
}
