package sim

import (
	"math"
	"slices"
	"time"

	"kvca/bench/sim/trace"
)

// Result is what a run came to. Its JSON form is what `kvca simulate` prints;
// everything in it but WallS depends on the configuration and the trace alone.
type Result struct {
	Policy   string `json:"policy"`
	Precise  bool   `json:"precise"` // it went by what engines published
	Nodes    int    `json:"nodes"`
	Backends int    `json:"backends"`
	Seed     uint64 `json:"seed"`
	Requests int    `json:"requests"`
	// Failed had no whole answer; Retried are attempts on another backend.
	Failed  int `json:"failed"`
	Retried int `json:"retried"`

	// HitRate is the share of the prompt tokens that engines had cached.
	HitRate float64 `json:"hit_rate"`
	// FollowUpHitRate is the same over follow-ups.
	FollowUpHitRate float64 `json:"follow_up_hit_rate"`
	// Kept is the share of follow-ups that went where the request before them
	// went, of those whose trace says which one that was; left out where none does.
	Kept float64 `json:"kept,omitempty"`
	// TTFT is from the arrival at a gateway to the first token at the client.
	TTFT Distribution `json:"ttft_s"`
	// Split is how many requests had a prefill leg.
	Split int `json:"split"`
	// AnswerS is the mean time from the arrival at a gateway to the last token at the client.
	AnswerS float64 `json:"answer_s"`
	// LastToken is the distribution of that time, over the requests that had a whole answer.
	LastToken Distribution `json:"last_token_s"`
	// TPOTS is the time per output token after the first, as a mean over the answers that have one.
	TPOTS float64 `json:"tpot_s"`
	// RequestsPerS is whole answers a second, from the start of the run to the end of the last.
	RequestsPerS float64 `json:"requests_per_s"`
	// SessionS is the mean time from a session's start to its last answer.
	SessionS float64 `json:"session_s"`
	// SlowestSessionS is the longest such time.
	SlowestSessionS float64 `json:"slowest_session_s"`
	// Held is how many turns waited for a place in a cache, and HeldS their mean wait.
	Held  int     `json:"held"`
	HeldS float64 `json:"held_s"`
	// Overdue is how many requests waited in the queue for longer than Config.QueueWait. The product would refuse them.
	Overdue int `json:"overdue,omitempty"`
	// LoadCoV is the coefficient of variation of active requests over the
	// backends, averaged over time.
	LoadCoV float64 `json:"load_cov"`
	// ServedCoV is the coefficient of variation of the requests that the backends
	// have served in all.
	ServedCoV float64 `json:"served_cov"`
	// MaxMeanComputed is what the busiest backend computed of prompts, over the mean.
	MaxMeanComputed float64 `json:"max_mean_computed"`
	// PeerBytesPerS is what one node sent to others in a second.
	PeerBytesPerS float64 `json:"peer_bytes_per_s"`
	// Degraded counts the decisions that a node made without an answer from the node that owns the backend.
	Degraded int `json:"degraded"`
	// VirtualS is how long it took in virtual time, WallS in real time.
	VirtualS float64 `json:"virtual_s"`
	WallS    float64 `json:"wall_s"`

	// Tenants are in the order of Config.Tenants.
	Tenants []TenantResult `json:"tenants,omitempty"`
	// Clients are the kinds of client of a trace that names them, by their names.
	Clients map[string]ClientResult `json:"clients,omitempty"`
	// Timeouts are the kinds of client of Config.Timeouts.
	Timeouts []TimeoutResult `json:"timeouts,omitempty"`
	// Stages are the stages of a trace that has several.
	Stages []Stage `json:"stages,omitempty"`
	// TTFTs are all times to the first token in seconds, ascending.
	TTFTs []float64 `json:"-"`
}

// Distribution sums up many times, in seconds.
type Distribution struct {
	Mean float64 `json:"mean"`
	P50  float64 `json:"p50"`
	P90  float64 `json:"p90"`
	P99  float64 `json:"p99"`
}

// Stage is what became of one stage's requests, as a load generator counts them.
type Stage struct {
	Requests int     `json:"requests"`
	HitRate  float64 `json:"hit_rate"`
	// TTFT is from the sending to the first token at the client.
	TTFT Distribution `json:"ttft_s"`
	// TokensPerS is of answers, from the first sending to the end of the last answer.
	TokensPerS float64 `json:"tokens_per_s"`
	// DurationS is from the first sending to the end of the last answer: the time that a step of rollouts takes.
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
	// Waited says that its client sent it only after an earlier answer.
	Waited bool
	// Backend is the number of the engine that answered.
	Backend int
	// Request points into the trace that was played.
	Request *trace.Request
}

// figures are what is counted while a simulation runs. The simulation calls prefilled at a request's first token in the engine, seen when
// that token reaches the client, decoded at its last token, and over when the request has ended, answered or not.
type figures struct {
	sim     *simulation
	ended   int // requests that are over
	failed  int // of these, those without a whole answer
	split   int // between a prefill and a decode engine
	retried int // further attempts on another backend

	all, followUps tokens
	kept, turns    int // follow-ups that went where the request before went, of those with one
	ttfts          []float64
	stages         []stage
	spread         float64   // sum of the samples' coefficients of variation
	sessions       variation // of their lengths in seconds
	lastTokens     []float64 // seconds from arrival to the last token
	perToken       variation // of each answer's seconds between two tokens
	held           variation // seconds of each wait for a place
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

// stage is what is counted of one stage of a trace that has several.
type stage struct {
	tokens
	ttfts    []float64
	requests int
	output   int64
	// from is when its first request was sent, to when its last was over.
	from, to time.Duration
}

// stageOf is the stage of a request, nil where the trace has but one.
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

// prefilled counts what an engine says with a request's first token.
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

// decoded counts the speed of an answer, as the engine ends it.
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

// sample compares the loads of the engines that could take requests, where there
// is one for each of them on average: with fewer, all differences are chance.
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

// servedCoV is how differently many requests the engines have served.
func (f *figures) servedCoV() float64 {
	var served variation
	for _, v := range f.sim.engines.servers {
		served.add(float64(v.served))
	}
	return served.coefficient()
}

// variation sums values up to tell how much they differ.
type variation struct{ n, sum, squares float64 }

func (v *variation) add(x float64) { v.n, v.sum, v.squares = v.n+1, v.sum+x, v.squares+x*x }

func (v *variation) mean() float64 { return ratio(v.sum, v.n) }

// coefficient is the standard deviation over the mean.
func (v *variation) coefficient() float64 {
	mean := v.mean()
	return ratio(math.Sqrt(max(ratio(v.squares, v.n)-mean*mean, 0)), mean)
}

// maxMean is the greatest of the engines' computed tokens over their mean. Engines that never joined
// do not count.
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

// ratio is a/b, 0 where b is 0: a share of nothing.
func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// distributionOf sorts its argument.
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
