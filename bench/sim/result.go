package sim

import (
	"math"
	"slices"
	"time"

	"kvca/bench/sim/trace"
)

// Result is the outcome of a run. Its JSON form is what `kvca simulate` prints. Everything but
// WallS depends only on the configuration and the trace.
type Result struct {
	Policy   string `json:"policy"`
	Precise  bool   `json:"precise"` // routing used KV events
	Nodes    int    `json:"nodes"`
	Backends int    `json:"backends"`
	Seed     uint64 `json:"seed"`
	Requests int    `json:"requests"`
	// Failed counts requests without a complete response. Retried counts further attempts on
	// another backend.
	Failed  int `json:"failed"`
	Retried int `json:"retried"`

	// HitRate is the share of the prompt tokens that engines had cached.
	HitRate float64 `json:"hit_rate"`
	// FollowUpHitRate is the same over follow-ups.
	FollowUpHitRate float64 `json:"follow_up_hit_rate"`
	// Kept is the fraction of follow-ups that went to the same backend as the previous request of
	// their session. It counts only follow-ups whose previous request the trace identifies, and is
	// omitted if there are none.
	Kept float64 `json:"kept,omitempty"`
	// TTFT is from the arrival at a gateway to the first token at the client.
	TTFT Distribution `json:"ttft_s"`
	// Split is the number of requests that used disaggregated prefill.
	Split int `json:"split"`
	// AnswerS is the mean time from the arrival at a gateway to the last token at the client.
	AnswerS float64 `json:"answer_s"`
	// LastToken is the distribution of that time, over the requests that had a complete response.
	LastToken Distribution `json:"last_token_s"`
	// TPOTS is the time per output token after the first, as a mean over the responses with more
	// than one token.
	TPOTS float64 `json:"tpot_s"`
	// RequestsPerS is the number of complete responses per second, from the start of the run to the
	// end of the last response.
	RequestsPerS float64 `json:"requests_per_s"`
	// SessionS is the mean time from a session's start to its last response.
	SessionS float64 `json:"session_s"`
	// SlowestSessionS is the longest such time.
	SlowestSessionS float64 `json:"slowest_session_s"`
	// Held is the number of requests that session admission queued, and HeldS is their mean wait.
	Held  int     `json:"held"`
	HeldS float64 `json:"held_s"`
	// Overdue is how many requests waited in the queue for longer than Config.QueueWait. The
	// product would reject them.
	Overdue int `json:"overdue,omitempty"`
	// LoadCoV is the coefficient of variation of active requests over the
	// backends, averaged over time.
	LoadCoV float64 `json:"load_cov"`
	// ServedCoV is the coefficient of variation of the requests that the backends
	// have served in all.
	ServedCoV float64 `json:"served_cov"`
	// MaxMeanComputed is the ratio of the busiest backend's computed prompt tokens to the mean.
	MaxMeanComputed float64 `json:"max_mean_computed"`
	// PeerBytesPerS is what one node sent to others in a second.
	PeerBytesPerS float64 `json:"peer_bytes_per_s"`
	// Degraded counts the decisions that a node made without a reply from the node that owns the
	// backend.
	Degraded int `json:"degraded"`
	// VirtualS is the run's duration in virtual time, and WallS in real time.
	VirtualS float64 `json:"virtual_s"`
	WallS    float64 `json:"wall_s"`

	// Tenants are in the order of Config.Tenants.
	Tenants []TenantResult `json:"tenants,omitempty"`
	// Clients has the results for each kind of client, if the trace labels its requests with one.
	Clients map[string]ClientResult `json:"clients,omitempty"`
	// Timeouts has the results for each entry of Config.Timeouts.
	Timeouts []TimeoutResult `json:"timeouts,omitempty"`
	// Stages are the stages of a trace that has several.
	Stages []Stage `json:"stages,omitempty"`
	// TTFTs are all times to the first token in seconds, ascending.
	TTFTs []float64 `json:"-"`
}

// Distribution summarizes many times, in seconds.
type Distribution struct {
	Mean float64 `json:"mean"`
	P50  float64 `json:"p50"`
	P90  float64 `json:"p90"`
	P99  float64 `json:"p99"`
}

// Stage summarizes one stage's requests, as a load generator would count them.
type Stage struct {
	Requests int     `json:"requests"`
	HitRate  float64 `json:"hit_rate"`
	// TTFT is measured at the client, from sending the request to the first token.
	TTFT Distribution `json:"ttft_s"`
	// TokensPerS is the output tokens per second over DurationS.
	TokensPerS float64 `json:"tokens_per_s"`
	// DurationS is the time from the first request to the end of the last response. For RL
	// rollouts, this is the duration of one training step.
	DurationS float64 `json:"duration_s"`
}

func (s *simulation) result() *Result {
	f := &s.figures
	r := &Result{
		Policy: s.cfg.Policy, Precise: s.cfg.Precise, Nodes: s.cfg.Nodes, Backends: s.cfg.Backends, Seed: s.cfg.Seed,
		Requests: f.ended, Failed: f.failed, Retried: f.retried,
		HitRate: f.all.hitRate(), FollowUpHitRate: f.followUps.hitRate(), Kept: ratio(float64(f.kept), float64(f.turns)),
		TTFT: distributionOf(f.ttfts), TTFTs: f.ttfts,
		LoadCoV: ratio(f.spread, float64(f.samples)), ServedCoV: f.servedCoV(), MaxMeanComputed: f.maxMean(),
		VirtualS: s.loop.now.Seconds(), SessionS: f.sessions.mean(), Split: f.split,
		Held: int(f.held.n), HeldS: f.held.mean(), Overdue: f.overdue,
		LastToken: distributionOf(f.lastTokens), TPOTS: f.perToken.mean(),
		RequestsPerS: ratio(float64(len(f.lastTokens)), s.loop.now.Seconds()),
	}
	r.Tenants = f.tenantResults()
	r.Clients = f.clients.results()
	r.Timeouts = f.timeoutResults()
	r.SlowestSessionS = f.slowestSession.Seconds()
	r.AnswerS = r.LastToken.Mean
	for i := range f.stages {
		p := &f.stages[i]
		r.Stages = append(r.Stages, Stage{
			Requests: p.requests, HitRate: p.hitRate(), TTFT: distributionOf(p.ttfts),
			TokensPerS: ratio(float64(p.output), (p.to - p.from).Seconds()), DurationS: (p.to - p.from).Seconds(),
		})
	}
	s.gate.report(r)
	return r
}

// Answer is one request as its gateway saw it. TTFT and Duration count from Arrived.
type Answer struct {
	Arrived, TTFT, Duration                  time.Duration
	PromptTokens, CachedTokens, OutputTokens int
	// LoadedTokens of the prompt came from a CPU tier.
	LoadedTokens int
	// Waited means that the client sent the request only after an earlier response.
	Waited bool
	// Backend is the number of the engine that served the request.
	Backend int
	// Request points into the trace that was replayed.
	Request *trace.Request
}

// figures holds the counters of a running simulation. The simulation calls prefilled at a request's
// first token in the engine, seen when that token reaches the client, decoded at its last token,
// and over when the request has ended, answered or not.
type figures struct {
	sim     *simulation
	ended   int // requests that have ended
	failed  int // of these, those without a complete response
	split   int // requests with disaggregated prefill
	retried int // further attempts on another backend

	all, followUps tokens
	kept, turns    int // follow-ups on the previous request's backend, and all follow-ups with a previous request
	ttfts          []float64
	stages         []stage
	spread         float64   // sum of the samples' coefficients of variation
	sessions       variation // their durations in seconds
	lastTokens     []float64 // seconds from arrival to the last token
	perToken       variation // each response's seconds per output token
	held           variation // seconds of each wait in session admission
	overdue        int
	samples        int

	lastTokensOf   map[string][]float64 // lastTokens by tenant, if there are tenants
	clients        clientFigures
	timeouts       []TimeoutResult // by the index in Config.Timeouts
	slowestSession time.Duration
}

// tokens are prompt tokens, and how many of them engines had cached.
type tokens struct{ prompt, cached int64 }

func (t *tokens) add(j *job) {
	t.prompt += int64(j.request.PromptTokens)
	t.cached += int64(j.cached)
}

func (t *tokens) hitRate() float64 { return ratio(float64(t.cached), float64(t.prompt)) }

// stage holds the counters of one stage of a trace that has several.
type stage struct {
	tokens
	ttfts    []float64
	requests int
	output   int64
	// from is when its first request was sent, and to is when its last one ended.
	from, to time.Duration
}

// stageOf returns the stage of a request, or nil if the trace has only one.
func (f *figures) stageOf(j *job) *stage {
	if len(f.sim.clients.trace.Stages) == 0 {
		return nil
	}
	for len(f.stages) <= j.session.stage {
		f.stages = append(f.stages, stage{from: j.sent})
	}
	return &f.stages[j.session.stage]
}

// over counts a request that has come to its end.
func (f *figures) over(j *job) {
	f.ended++
	f.countTimeout(j)
	if j.answered {
		seconds := (f.sim.loop.now - j.arrived).Seconds()
		f.lastTokens = append(f.lastTokens, seconds)
		f.clients.add(j, f.sim.loop.now)
		if len(f.sim.cfg.Tenants) > 0 {
			name := f.sim.tenantOf(j).Name
			f.lastTokensOf[name] = append(f.lastTokensOf[name], seconds)
		}
	}
	s := f.stageOf(j)
	if s == nil {
		return
	}
	s.requests++
	s.from, s.to = min(s.from, j.sent), f.sim.loop.now
	if j.answered {
		s.output += int64(j.request.OutputTokens)
	}
}

// sampleInterval is how often loads are compared.
const sampleInterval = 100 * time.Millisecond

// prefilled counts a request's cache hit and backend, when the engine generates its first token.
func (f *figures) prefilled(j *job) {
	f.all.add(j)
	if j.request.FollowUp {
		f.followUps.add(j)
	}
	served, after := j.session.served, j.request.After
	served[j.index] = j.backend
	if !j.request.FollowUp || after < 0 || served[after] == none {
		return
	}
	f.turns++
	if served[after] == j.backend {
		f.kept++
	}
}

// decoded counts a response's time per token, when the engine finishes it.
func (f *figures) decoded(j *job) {
	if gaps := j.request.OutputTokens - 1; gaps > 0 {
		f.perToken.add((f.sim.loop.now - j.firstToken).Seconds() / float64(gaps))
	}
}

// seen counts the first token as the client sees it.
func (f *figures) seen(j *job, ttft time.Duration) {
	f.ttfts = append(f.ttfts, ttft.Seconds())
	if s := f.stageOf(j); s != nil {
		s.add(j)
		s.ttfts = append(s.ttfts, (f.sim.loop.now - j.sent).Seconds())
	}
}

// sample compares the loads of the available engines. It skips moments with less than one request
// per engine, when all differences are due to chance.
func (f *figures) sample() {
	var active variation
	for _, v := range f.sim.engines.servers {
		if v.up && v.listed {
			active.add(float64(v.active()))
		}
	}
	if active.mean() < 1 {
		return
	}
	f.spread += active.coefficient()
	f.samples++
}

// servedCoV returns the coefficient of variation of the engines' served requests.
func (f *figures) servedCoV() float64 {
	var served variation
	for _, v := range f.sim.engines.servers {
		served.add(float64(v.served))
	}
	return served.coefficient()
}

// variation accumulates values for their mean and coefficient of variation.
type variation struct{ n, sum, squares float64 }

func (v *variation) add(x float64) { v.n, v.sum, v.squares = v.n+1, v.sum+x, v.squares+x*x }

func (v *variation) mean() float64 { return ratio(v.sum, v.n) }

// coefficient is the standard deviation over the mean.
func (v *variation) coefficient() float64 {
	mean := v.mean()
	return ratio(math.Sqrt(max(ratio(v.squares, v.n)-mean*mean, 0)), mean)
}

// maxMean is the greatest of the engines' computed tokens over their mean. Engines that never
// joined do not count.
func (f *figures) maxMean() float64 {
	var most, sum, engines int64
	for _, v := range f.sim.engines.servers {
		most, sum = max(most, v.computed), sum+v.computed
		if v.listed || v.served > 0 {
			engines++
		}
	}
	return ratio(float64(most)*float64(engines), float64(sum))
}

// ratio returns a/b, or 0 if b is 0.
func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// distributionOf summarizes a list of times. It sorts the list in place.
func distributionOf(list []float64) Distribution {
	if len(list) == 0 {
		return Distribution{}
	}
	sum := 0.0
	for _, x := range list {
		sum += x
	}
	slices.Sort(list)
	at := func(q float64) float64 { return list[int(math.Ceil(q*float64(len(list))))-1] }
	return Distribution{Mean: sum / float64(len(list)), P50: at(0.5), P90: at(0.9), P99: at(0.99)}
}
