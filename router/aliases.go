package router

import (
	"kvca/router/fleet"
	"kvca/router/match"
	"kvca/router/place"
	"kvca/router/plan"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/reserve"
	"kvca/router/tables"
	"kvca/router/ticket"
	"kvca/state"
	"kvca/state/ledger"
)

// The stages declare these names. To read the fields and methods of a type, ask for its link, as in
// go doc ./router/query Request.

// Loads is where work is booked.
//
// See [tables.Loads] for its methods.
type Loads = tables.Loads

// Batches is implemented by Loads that also book the contexts of requests; see ledger.Batch. Without
// it, all requests count as having the same context, and the speed of decoding is not learned.
//
// See [tables.Batches] for its methods.
type Batches = tables.Batches

// Coordinator is implemented by Loads that a cluster shares. It lets copies of a prompt find each
// other when they arrive at different nodes.
//
// See [tables.Coordinator] for its methods.
type Coordinator = tables.Coordinator

// Locations is where it is known which backend holds which block.
//
// See [tables.Locations] for its methods.
type Locations = tables.Locations

// Announcer is implemented by Locations that a cluster shares. Peers expect a chain from the time
// that its request is routed, because a copy or the next turn may reach another node before the news
// of the answer does. They learn it with Confirm.
//
// See [tables.Announcer] for its methods.
type Announcer = tables.Announcer

// LocalLoads books on l, which no other node shares; node is its name.
func LocalLoads(l *ledger.Ledger, node string) Loads { return tables.LocalLoads(l, node) }

// Sessions remembers the last turn of each session: a session.Table, or one that also
// tells the peers.
//
// See [tables.Sessions] for its methods.
type Sessions = tables.Sessions

// Places is the table of places: a session.Places, or one that also tells the peers. One that lacks the method
// SharedBytes of session.Places has no prefix counted as shared when a turn asks.
//
// See [tables.Places] for its methods.
type Places = tables.Places

// Ranks remembers which data-parallel ranks have computed a prefix: a session.Ranks, or one that also tells the peers.
//
// See [tables.Ranks] for its methods.
type Ranks = tables.Ranks

// Standing says whether a backend may be chosen, and if not, why.
//
// See [fleet.Standing] for its values.
type Standing = fleet.Standing

// The standings of a backend. Only Available backends are eligible; when a
// model has none, the router tries one anyway (see Eligibility).
const (
	Available = fleet.Available
	Starting  = fleet.Starting
	Unhealthy = fleet.Unhealthy
	Broken    = fleet.Broken
	Draining  = fleet.Draining
)

// Backend is what a decision needs to know of one backend. Its owner (the pool
// that watches the engine) writes the facts, any number of decisions read them
// at the same time.
//
// See [fleet.Backend] for its fields and methods.
type Backend = fleet.Backend

// NewBackend makes the facts of a backend that is starting. Router.Add also registers them.
func NewBackend(id string, number state.BackendNumber) *Backend { return fleet.NewBackend(id, number) }

// CacheKind says how an engine keeps prompts.
//
// See [fleet.CacheKind] for its values.
type CacheKind = fleet.CacheKind

// The kinds of cache.
const (
	CacheBlocks      = fleet.CacheBlocks
	CacheCheckpoints = fleet.CacheCheckpoints
	CacheTiers       = fleet.CacheTiers
	CacheSlots       = fleet.CacheSlots
)

// Origin says where a value of a Capacity is from.
//
// See [fleet.Origin] for its values.
type Origin = fleet.Origin

// The origins of a value.
const (
	FromConfig    = fleet.FromConfig
	FromEngine    = fleet.FromEngine
	FromTraffic   = fleet.FromTraffic
	FromMaxActive = fleet.FromMaxActive
	FromDefault   = fleet.FromDefault
)

// Sourced is a value with its origin. The zero value means unknown.
//
// See [fleet.Sourced] for its fields.
type Sourced[T any] = fleet.Sourced[T]

// Count returns n with its origin, or unknown if n is not positive.
func Count(n int, from Origin) Sourced[int] { return fleet.Count(n, from) }

// Capacity describes what a backend can hold and do. The zero value is a cache of blocks of which
// nothing else is known.
//
// See [fleet.Capacity] for its fields.
type Capacity = fleet.Capacity

// Layout is what decides how long a hit in a cache of shared blocks can be, and how much room a prompt
// takes. The zero value is full attention with small blocks.
//
// See [fleet.Layout] for its fields.
type Layout = fleet.Layout

// Eligibility says whether a backend can take a request. A lower value is better, and a request goes
// only to the backends with the best value among its candidates. Routing, the queue, retries and
// fallback models all go by it.
//
// See [fleet.Eligibility] for its values.
type Eligibility = fleet.Eligibility

// The values between Eligible and Ineligible are the last resorts.
const (
	Eligible          = fleet.Eligible
	LastResortFailing = fleet.LastResortFailing
	LastResortDown    = fleet.LastResortDown
	LastResortHolding = fleet.LastResortHolding
	Ineligible        = fleet.Ineligible
)

// Verdict says what the length of a cache hit shows.
//
// See [fleet.Verdict] for its values.
type Verdict = fleet.Verdict

// The verdicts.
const (
	HitKept    = fleet.HitKept
	HitUnclear = fleet.HitUnclear
	HitEvicted = fleet.HitEvicted
)

// Hit compares the cached tokens of an answer with what was expected. All figures are tokens.
//
// See [fleet.Hit] for its fields.
type Hit = fleet.Hit

// Overload is what a node's latest requests show of one model's caches.
//
// See [fleet.Overload] for its fields.
type Overload = fleet.Overload

// Scrape is one reading of an engine's metrics, for Backend.ApplyScrape.
//
// See [fleet.Scrape] for its fields.
type Scrape = fleet.Scrape

// EngineMetrics is what one scrape says of an engine's room.
//
// See [fleet.EngineMetrics] for its fields.
type EngineMetrics = fleet.EngineMetrics

// Role says which half of a request a backend takes.
//
// See [fleet.Role] for its values.
type Role = fleet.Role

// The roles. RoleBoth and RoleDecode write answers, alone or after a backend of RolePrefill
// has computed the prompt. RolePrefill gets a whole request only if no other is left.
const (
	RoleBoth    = fleet.RoleBoth
	RolePrefill = fleet.RolePrefill
	RoleDecode  = fleet.RoleDecode
)

// ParseRole reads a role's name; false for anything else.
func ParseRole(name string) (Role, bool) { return fleet.ParseRole(name) }

// Transfer says with which backends one can exchange its KV cache. The zero value means none.
//
// See [fleet.Transfer] for its fields.
type Transfer = fleet.Transfer

// AutoMaxActive is the argument of SetMaxActive that limits each backend by its KV memory, its outstanding prefill and its
// slots, by the rules of package kvca/router/queue/room.
const AutoMaxActive = fleet.AutoMaxActive

// RoomLimits returns all values of RoomStatus.Limit. Metrics have a series for each.
func RoomLimits() []string { return fleet.RoomLimits() }

// RoomStatus says how full a backend is under AutoMaxActive. Its JSON form is part of /cluster/status.
//
// See [fleet.RoomStatus] for its fields.
type RoomStatus = fleet.RoomStatus

// Place is one turn's part of a cache. It belongs to the goroutine that serves the request.
//
// See [place.Place] for its methods.
type Place = place.Place

// PlaceCounts sums up the places of one pool, over all nodes.
//
// See [place.PlaceCounts] for its fields.
type PlaceCounts = place.PlaceCounts

// Work says what an engine has to do for a request.
//
// See [query.Work] for its values.
type Work = query.Work

// The kinds of work.
const (
	WorkAnswer = query.WorkAnswer
	WorkPrompt = query.WorkPrompt
	WorkNone   = query.WorkNone
)

// Request is what a decision needs to know of a request. Chain must stay as it
// is until the ticket is closed.
//
// See [query.Request] for its fields and methods.
type Request = query.Request

// Exclusion says why a request is kept from a backend. A decision shows it in the members of
// Candidate that have the same names.
//
// See [query.Exclusion] for its fields.
type Exclusion = query.Exclusion

// IndexAnswer is what the KV index knows of a request's prompt.
//
// See [query.IndexAnswer] for its fields.
type IndexAnswer = query.IndexAnswer

// Session says which session a request belongs to. The zero value is none.
//
// See [query.Session] for its fields.
type Session = query.Session

// MinSessionBytes is the least CBR of a conversation that gets a Session although its
// client names none. Shorter prompts are cheap to compute anywhere.
const MinSessionBytes = query.MinSessionBytes

// TierWeights are what a block counts for in each tier, against one that must be
// computed: to load it from a slower one takes time too. Indexed by kvindex.Tier.
//
// See [match.TierWeights] for its values.
type TierWeights = match.TierWeights

// DefaultTierWeights are those of the field's indexers.
func DefaultTierWeights() TierWeights { return match.DefaultTierWeights() }

// CostConfig are the constants of the cost policy. The zero value is not
// usable: start from DefaultCost.
//
// See [policy.CostConfig] for its fields.
type CostConfig = policy.CostConfig

// DefaultCost are the constants that the defaults use: good on all workloads of bench/lab/study,
// not the best on any. The optimum is flat: with Interference from 0.2 to 0.4 and Busy from 0.15
// to 0.45, the recorded agents' mean time to the last token differs by about 1 %.
func DefaultCost() CostConfig { return policy.DefaultCost() }

// CostRules returns the names of the rules whose sum is the cost.
func CostRules() []string { return policy.CostRules() }

// PolicyNames are the names of all policies, sorted.
func PolicyNames() []string { return policy.PolicyNames() }

// CheckPolicy says what is wrong with a policy's name, nil for nothing.
func CheckPolicy(name string) error { return policy.CheckPolicy(name) }

// Guard lets load decide where the candidates that hold the prefix are too busy.
// The zero value never does. The cost policy needs none: its cost is continuous.
//
// See [policy.Guard] for its fields.
type Guard = policy.Guard

// Weights are the weights of the weighted score. Each of its parts is a number
// between 0 and 1.
//
// See [policy.Weights] for its fields.
type Weights = policy.Weights

// DefaultWeights favour the cache.
func DefaultWeights() Weights { return policy.DefaultWeights() }

// Reason says which branch a decision took.
//
// See [plan.Reason] for its values.
type Reason = plan.Reason

// The reasons, a closed set: metrics use them as a label.
const (
	ReasonHit          = plan.ReasonHit
	ReasonMiss         = plan.ReasonMiss
	ReasonLoadOverride = plan.ReasonLoadOverride
	ReasonNoChain      = plan.ReasonNoChain
	ReasonPinned       = plan.ReasonPinned
	ReasonLastResort   = plan.ReasonLastResort
	ReasonPolicy       = plan.ReasonPolicy
)

// Decision is the record of one decision; its JSON form is part of the
// interface that scripts rely on.
//
// See [plan.Decision] for its fields.
type Decision = plan.Decision

// Candidate is what a decision thought of one backend of the model.
//
// See [plan.Candidate] for its fields.
type Candidate = plan.Candidate

// CostTerms are the parts of a candidate's cost. Each is a weighted time, given as the bytes of CBR
// that the model prefills in that time.
//
// See [plan.CostTerms] for its fields.
type CostTerms = plan.CostTerms

// SplitMode says when a request is split between a prefill and a decode engine.
//
// See [reserve.SplitMode] for its values.
type SplitMode = reserve.SplitMode

// The modes. Engines whose Transfer is Required get split requests in all of them.
const (
	SplitByCost = reserve.SplitByCost
	SplitAlways = reserve.SplitAlways
	SplitNever  = reserve.SplitNever
)

// SplitConfig prices a split request. Start from DefaultSplit.
//
// See [reserve.SplitConfig] for its fields.
type SplitConfig = reserve.SplitConfig

// DefaultSplit splits where the cost says so.
func DefaultSplit() SplitConfig { return reserve.DefaultSplit() }

// Rank is the data-parallel rank that computes a request.
//
// See [ticket.Rank] for its fields.
type Rank = ticket.Rank

// Ticket is one reservation and what is still owed for it. Its methods may be
// called from any goroutine; each step is taken at most once.
//
// See [ticket.Ticket] for its fields and methods.
type Ticket = ticket.Ticket

// Rewrite is a miss that a chat template explains. The zero value is none.
//
// See [ticket.Rewrite] for its fields.
type Rewrite = ticket.Rewrite

// RewriteCause says why an engine's prompt changes where the client's does not.
//
// See [ticket.RewriteCause] for its values.
type RewriteCause = ticket.RewriteCause

// The causes.
const (
	MovedSystemText  = ticket.MovedSystemText
	DroppedReasoning = ticket.DroppedReasoning
	DroppedTools     = ticket.DroppedTools
)

// Account says what became of a prompt's tokens: cached, new, or missed for a cause.
//
// See [ticket.Account] for its fields and methods.
type Account = ticket.Account

// MissCause says why tokens that were sent before were computed again.
type MissCause = ticket.MissCause

// The causes of a miss. Each is named for a member of Account.
const (
	MissEvicted   = ticket.MissEvicted
	MissElsewhere = ticket.MissElsewhere
	MissLost      = ticket.MissLost
	MissChanged   = ticket.MissChanged
)
