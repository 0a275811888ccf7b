package trace

import (
	"cmp"
	"slices"
	"time"

	"kvca/state/ring"
)

// BurstOptions describes steady background traffic plus a new prefix that many requests use at
// once, such as a shared document or a batch job.
type BurstOptions struct {
	Name string
	// Background is the steady traffic. Its Seed is also the burst's.
	Background TenantOptions

	// At is when the burst begins. Its Requests arrive uniformly within Over. If Over is 0, all
	// arrive at once, before the first has a response.
	At       time.Duration
	Over     time.Duration
	Requests int

	// PrefixTokens is the prefix that they share. It is followed by QuestionTokens that are unique
	// to each request.
	PrefixTokens   int
	QuestionTokens int
	OutputTokens   int
}

// Burst generates the workload, with each of the burst's requests in a separate session.
func Burst(o BurstOptions) *Trace {
	t := Tenants(o.Background)
	t.Name = o.Name
	d := seeded(o.Background.Seed, ^uint64(0))
	for i := range o.Requests {
		var p text
		p.message(hotKind, o.PrefixTokens)
		p.message(mix(hotKind, o.Background.Seed, uint64(i)), o.QuestionTokens)
		at := o.At + time.Duration(d.Float64()*float64(o.Over))
		t.Sessions = append(t.Sessions, Session{Start: at, Requests: []Request{p.request(o.OutputTokens)}})
	}
	slices.SortStableFunc(t.Sessions, func(a, b Session) int { return cmp.Compare(a.Start, b.Start) })
	return t
}

// LadderOptions describes one rung of a load ladder: the same prompts at a given rate.
// inference-perf calls this workload shared_prefix.
type LadderOptions struct {
	Name string
	Seed uint64

	// Rate is in requests per second. They arrive as a Poisson process for Duration.
	Rate     float64
	Duration time.Duration

	// Groups is the number of shared prefixes. Their total size relative to the fleet's caches is
	// what the workload tests.
	Groups       int
	PrefixTokens int

	// Questions is how many prompts a group has. The prompts cycle in one shuffled order, so each
	// question repeats equally often. With 0, every question is new and its group is random, so
	// only prefixes can hit.
	Questions      int
	QuestionTokens int

	OutputTokens int
}

// These are two cases for which llm-d publishes figures (llm-d-kv-cache, benchmarking/37-capacity
// and 73-capacity). They are named for the percentage of the fleet's caches that llm-d estimates
// them to fill. The caller sets Rate and Duration. The published runs have 3 to 60 requests a
// second for 20 to 120 s.
var (
	// Ladder37 was run on four engines of the 70B profile: the prefixes, 83 * 8,000 of 4 * 461,376
	// tokens, are 36 %; with the questions it is 49.
	Ladder37 = LadderOptions{
		Name: "ladder-37", Groups: 83, PrefixTokens: 8000, Questions: 3, QuestionTokens: 1000, OutputTokens: 1000,
	}
	// Ladder73 was run on eight engines of the 32B profile: 150 * (6,000 + 5*1,200) of 8 * 307,328
	// tokens are 73 %.
	Ladder73 = LadderOptions{
		Name: "ladder-73", Groups: 150, PrefixTokens: 6000, Questions: 5, QuestionTokens: 1200, OutputTokens: 1000,
	}
)

// Seeds for each kind of generated content, so that no two kinds collide.
var (
	systemKind   = ring.Key("trace: system prompt")
	questionKind = ring.Key("trace: question")
	answerKind   = ring.Key("trace: answer")
	hotKind      = ring.Key("trace: hot prefix")
)

// Stage is a request rate per second, and its duration.
type Stage struct {
	Rate     float64
	Duration time.Duration
}

// stagePause is the time between two stages: inference-perf's default interval.
const stagePause = time.Second

// These are the stages of the two cases. The first stage is a warm-up that no figure covers.
var (
	Stages37 = stages(9, 30, 3, 210, 4, 180, 5, 120, 6, 120, 8, 90, 10, 70, 12, 60, 15, 50, 20, 50)
	Stages73 = stages(15, 50, 3, 20, 10, 20, 15, 20, 20, 38, 22, 34, 25, 30, 30, 25, 35, 21, 40, 38, 43, 36, 46, 33, 49, 30, 52, 29, 55, 27, 57, 26, 60, 25)
)

// stages builds stages from pairs of a rate per second and a duration in seconds.
func stages(pairs ...float64) []Stage {
	var list []Stage
	for i := 0; i+1 < len(pairs); i += 2 {
		list = append(list, Stage{Rate: pairs[i], Duration: time.Duration(pairs[i+1]) * time.Second})
	}
	return list
}

// Climb is a whole ladder as inference-perf runs it (inference_perf/loadgen/load_generator.py of
// September 2025, when the two cases were run). A stage sends Rate times Duration requests in an
// open loop, and the next stage begins when the last of them has ended. So queues never carry over
// into the next stage, but caches do. Every stage sends the prompts again from the first on, in one
// shuffled order.
//
// inference-perf has one worker per core, and each stops sending at 100 requests in flight. The
// published results show that this limit was never reached: stages of 1,500 requests were sent at
// their intended rates, while the mean TTFT was 57 s.
func Climb(o LadderOptions, stages []Stage) *Trace {
	order := seeded(o.Seed, 1).Perm(max(o.Groups, 1) * max(o.Questions, 1))
	t := &Trace{Name: o.Name, Pause: stagePause}
	for i, stage := range stages {
		if i > 0 {
			t.Stages = append(t.Stages, len(t.Sessions))
		}
		for k, at := range seeded(o.Seed, uint64(2+i)).filling(int(stage.Rate*stage.Duration.Seconds()), stage.Duration) {
			t.Sessions = append(t.Sessions, Session{Start: at, Requests: []Request{o.answered(uint64(order[k%len(order)]), uint64(len(t.Sessions)))}})
		}
	}
	return t
}

// Ladder generates one rung, with each request in a separate session.
func Ladder(o LadderOptions) *Trace {
	order := seeded(o.Seed, 1).Perm(max(o.Groups, 1) * max(o.Questions, 1))
	groups := seeded(o.Seed, 2)
	t := &Trace{Name: o.Name}
	for i, at := range seeded(o.Seed, 0).arrivals(o.Rate, o.Duration) {
		prompt, question := order[i%len(order)], uint64(0)
		if o.Questions == 0 {
			prompt, question = groups.IntN(len(order)), uint64(i)+1
		}
		t.Sessions = append(t.Sessions, Session{Start: at, Requests: []Request{o.request(uint64(prompt), question)}})
	}
	return t
}

// answered returns the request for the prompt with that number, with a unique response. Engines
// cache that response like a prompt, though no request repeats it.
func (o LadderOptions) answered(prompt, number uint64) Request {
	r := o.request(prompt, 0)
	p := text{name: mix(r.Names[len(r.Names)-1], answerKind, o.Seed, number), tokens: r.PromptTokens}
	p.write(answerKind, r.OutputTokens)
	r.Answer = p.names
	return r
}

// request returns the request for the prompt with that number. Different values of question give it
// different question texts.
func (o LadderOptions) request(prompt, question uint64) Request {
	var p text
	group := prompt % uint64(max(o.Groups, 1))
	p.message(mix(systemKind, group), o.PrefixTokens)
	p.message(mix(questionKind, o.Seed, prompt, question), o.QuestionTokens)
	return p.request(o.OutputTokens)
}

// LongSessionOptions describes agents that all start early and keep working: each has a long
// context of its own, and sends its next turn soon after a response. No session starts later, so an
// engine that joins the fleet gets work only if running sessions move.
type LongSessionOptions struct {
	Name string
	Seed uint64

	// Sessions start at random within Over.
	Sessions int
	Over     time.Duration

	// ContextTokens is the mean length of a first prompt. Lengths are uniform, within a ninth of
	// it.
	ContextTokens int
	// Turns is the mean number of a session's requests, uniform from half of it to 1.5 times it.
	Turns int
	// Think is the mean time from a response to the next turn. It is exponentially distributed.
	Think time.Duration

	// QuestionTokens and AnswerTokens are what a turn adds, as means of log-normal sizes.
	QuestionTokens int
	AnswerTokens   int
}

// BusySessions begin with 16,000 to 20,000 tokens. They fit into the caches of four engines of the
// 8B profile, where decoding is the load. Twice as many need the caches of eight.
var BusySessions = LongSessionOptions{
	Name: "long-sessions", Sessions: 56, Over: 10 * time.Second, ContextTokens: 18_000,
	Turns: 24, Think: 500 * time.Millisecond, QuestionTokens: 50, AnswerTokens: 300,
}

// LongSessions generates the workload, with a session for each agent. Sessions share no prefix.
func LongSessions(o LongSessionOptions) *Trace {
	t := &Trace{Name: o.Name}
	for i, at := range seeded(o.Seed, 0).filling(max(o.Sessions, 0), o.Over) {
		t.Sessions = append(t.Sessions, Session{Start: at, Requests: o.turns(uint64(i) + 1)})
	}
	return t
}

func (o LongSessionOptions) turns(serial uint64) []Request {
	d := seeded(o.Seed, serial)
	requests := make([]Request, d.around(o.Turns, o.Turns/2))
	var p text
	p.message(mix(systemKind, o.Seed, serial), d.around(o.ContextTokens, o.ContextTokens/9))
	for i := range requests {
		r, turn := &requests[i], uint64(i)
		p.message(mix(questionKind, o.Seed, serial, turn), d.size(max(o.QuestionTokens, 1)))
		*r = p.request(d.size(max(o.AnswerTokens, 1)))
		if i > 0 {
			r.After = i - 1
			r.Think = d.exponential(o.Think)
			r.FollowUp = true
		}
		if i < len(requests)-1 {
			p.message(mix(answerKind, o.Seed, serial, turn), r.OutputTokens)
			r.Answer = slices.Clip(p.names[len(r.Names):])
		}
	}
	return requests
}

// TenantOptions describes the conversations of many tenants. All conversations of a tenant begin
// with that tenant's system prompt.
type TenantOptions struct {
	Name string
	Seed uint64

	// Tenants is their number; 0 means 1. With one, all sessions share a prefix and backends differ
	// only in load. With many, their prompts don't fit into one cache and must be spread over the
	// backends.
	Tenants int
	// Zipf is the skew of their traffic: the k-th has a share of 1/k^Zipf. 0 means 1, the usual
	// value. Near 0, all are equal.
	Zipf float64
	// SystemTokens is the length of a system prompt.
	SystemTokens int

	// Rate is in sessions per second. They arrive as a Poisson process for Duration. Sessions that
	// have begun run to their end.
	Rate     float64
	Duration time.Duration

	// Turns is the mean number of requests in a session. It is geometrically distributed: a session
	// continues with the same chance after each request. 0 means 5.
	Turns float64
	// Think is the mean time from a response to the client's next question, exponentially
	// distributed. The longer it is, the more is evicted in between. 0 means 20 s.
	Think time.Duration

	// QuestionTokens and AnswerTokens are means of log-normal sizes. 0 means 400 and 300.
	QuestionTokens int
	AnswerTokens   int
}

// TenantWorkloads are five workloads that differ in which resource is scarce. The last one is meant
// for engines with little cache (the 32B profile), the others for eight of the 70B profile.
var TenantWorkloads = []TenantOptions{
	{Name: "tenants-1", Tenants: 1, SystemTokens: 4000, Rate: 3, Duration: 10 * time.Minute},
	{Name: "tenants-20", Tenants: 20, SystemTokens: 8000, Rate: 3, Duration: 10 * time.Minute},
	{Name: "tenants-200", Tenants: 200, SystemTokens: 8000, Rate: 2.5, Duration: 10 * time.Minute},
	{Name: "tenants-1000", Tenants: 1000, SystemTokens: 12_000, Rate: 1.5, Duration: 10 * time.Minute},
	{Name: "tenants-50", Tenants: 50, SystemTokens: 6000, Rate: 2, Duration: 10 * time.Minute},
}

func (o TenantOptions) withDefaults() TenantOptions {
	o.Tenants = max(o.Tenants, 1)
	o.Zipf = cmp.Or(o.Zipf, 1)
	o.Turns = max(cmp.Or(o.Turns, 5), 1)
	o.Think = cmp.Or(o.Think, 20*time.Second)
	o.QuestionTokens = max(cmp.Or(o.QuestionTokens, 400), 1)
	o.AnswerTokens = max(cmp.Or(o.AnswerTokens, 300), 1)
	return o
}

// Tenants generates the workload, with a session for each conversation.
func Tenants(o TenantOptions) *Trace {
	o = o.withDefaults()
	shares := newZipf(o.Tenants, o.Zipf)
	t := &Trace{Name: o.Name}
	for i, at := range seeded(o.Seed, 0).arrivals(o.Rate, o.Duration) {
		serial := uint64(i) + 1
		d := seeded(o.Seed, serial)
		tenant := shares.of(d)
		t.Sessions = append(t.Sessions, Session{Start: at, Requests: o.conversation(d, serial, uint64(tenant))})
	}
	return t
}

// conversation generates the requests of one conversation. It ends at random, or before it exceeds
// the engines' context length.
func (o TenantOptions) conversation(d draw, serial, tenant uint64) []Request {
	var p text
	var requests []Request
	p.message(mix(systemKind, tenant), o.SystemTokens)
	for turn := uint64(0); ; turn++ {
		question, answer := d.size(o.QuestionTokens), d.size(o.AnswerTokens)
		if turn > 0 && p.tokens+question+answer > defaultMaxTokens {
			break
		}
		p.message(mix(questionKind, o.Seed, serial, turn), question)
		r := p.request(answer)
		if turn > 0 {
			r.After, r.Think, r.FollowUp = int(turn)-1, d.exponential(o.Think), true
		}
		requests = append(requests, r)
		if d.Float64() >= 1-1/o.Turns {
			break
		}
		p.message(mix(answerKind, o.Seed, serial, turn), answer)
		requests[turn].Answer = slices.Clip(p.names[len(r.Names):])
	}
	return requests
}
