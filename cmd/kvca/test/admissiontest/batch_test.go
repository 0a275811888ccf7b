package admissiontest

import (
	"fmt"
	"math"
)

// The kinds of batches.
const (
	classify  = "classify"
	extract   = "extract"
	reason    = "reason"
	documents = "documents"
	pictures  = "pictures"
	choices   = "choices"
	embed     = "embed"
)

// The ways of setting max_tokens.
const (
	noLimit    = "no-limit"
	exactLimit = "exact-limit" // each response reaches its max_tokens
	looseLimit = "loose-limit" // three times the mean response length
)

// shape describes a batch's average request. Its lengths are in tokens.
type shape struct {
	prompt, picture, answer int
	choices                 int
	// Each prompt starts with a shared document. documents is their number, and document their
	// length.
	documents, document int
}

// batch is a tenant whose clients each send one request after another. It has enough clients to
// saturate the fleet by itself.
type batch struct {
	shape
	tenant, model, kind, limit string
	weight                     int
	streams                    bool
	clients                    int
	rampSeconds                int // all clients start within this time
	users                      int // the number of distinct end user IDs
	// namesClients gives each client its own end user ID.
	namesClients bool
	name         string // the end user ID, or ""
	// turns is the number of turns in each client's conversations. 0 means single requests.
	turns   int
	silence silence
	timeout timeout
}

// timeout is a client's request timeout. The zero value means no timeout.
type timeout struct {
	seconds int
	// isNamed makes the client send its timeout in a header, as the SDKs do.
	isNamed bool
}

func drawBatchKind(d dice, engineKind string) string {
	if engineKind == embedder {
		return embed
	}
	return oneOf(d, classify, extract, reason, documents, pictures, choices)
}

func drawBatch(d dice, f fleet, tenant, kind string) batch {
	return drawBatchOf(d, f, tenant, kind, drawShape(d, f, kind))
}

// drawBatchOf is drawBatch for requests of a given shape.
func drawBatchOf(d dice, f fleet, tenant, kind string, s shape) batch {
	b := batch{shape: s, tenant: tenant, model: model, kind: kind, weight: 1, limit: noLimit, rampSeconds: oneOf(d, 1, 1, 5)}
	if kind != embed {
		b.streams = oneOf(d, true, false)
		b.limit = oneOf(d, noLimit, exactLimit, looseLimit)
	}
	full := estimateFull(f, b.shape)
	backlog := min(float64(d.between(3, 10))/full.requestSeconds, 100)
	b.clients = int(math.Ceil(f.allRanks() * (1.5*full.sequences/float64(b.choices) + backlog)))
	return b
}

// drawShape returns a random shape for a kind of batch. It keeps the mean prompt within one second
// of prefill, because no gateway can let a chat overtake a prefill that has begun.
func drawShape(d dice, f fleet, kind string) shape {
	longest := min(f.speed(), f.MaxModelLen*2/5)
	shortest := 0
	if f.kind == llamaCpp { // so that the engine often runs out of context before it runs out of slots
		shortest = longest / 2
	}
	switch kind {
	case classify:
		return shape{prompt: d.between(max(500, shortest), longest), answer: d.between(2, 8), choices: 1}
	case extract:
		return shape{prompt: d.between(max(1000, shortest), longest), answer: d.between(40, 400), choices: 1}
	case reason:
		return shape{prompt: d.between(150, 1000), answer: d.between(800, 2000), choices: 1}
	case documents:
		count := d.between(1, 3) * f.engines
		return shape{prompt: d.between(100, 500), answer: d.between(40, 400), choices: 1, documents: count, document: d.between(2500, longest)}
	case pictures:
		return shape{prompt: d.between(50, 300), picture: d.between(256, min(longest, 4000)), answer: d.between(40, 400), choices: 1}
	case choices:
		return shape{prompt: d.between(200, 2000), answer: d.between(100, 600), choices: min(oneOf(d, 2, 4, 8), f.Profile.MaxSeqs/2)}
	default:
		return shape{prompt: d.between(100, 2000), answer: 1, choices: 1}
	}
}

// next draws one request.
func (b batch) next(d dice) request {
	r := request{tenant: b.tenant, model: b.model, embeds: b.kind == embed, streams: b.streams, choices: b.choices, users: b.users, user: b.name, silence: b.silence, timeout: b.timeout}
	r.answerTokens = d.around(b.answer)
	r.text = d.text(d.around(b.prompt))
	r.pictureTokens = d.around(b.picture)
	if b.documents > 0 {
		r.history = message("system", newDice(uint64(b.document), uint64(d.IntN(b.documents))).text(b.document))
	}
	switch b.limit {
	case exactLimit:
		r.maxTokens = r.answerTokens
	case looseLimit:
		r.maxTokens = 3 * b.answer
	}
	return r
}

func (b batch) String() string {
	delivery := "unstreamed"
	if b.streams {
		delivery = "streamed"
	}
	text := fmt.Sprintf("%s %s %s clients=%d in=%d out=%d", b.kind, delivery, b.limit, b.clients, b.prompt, b.answer)
	if b.model == adapter {
		text += " on-adapter"
	}
	if b.turns > 0 {
		text += fmt.Sprint(" turns=", b.turns)
	}
	if b.timeout.seconds > 0 {
		text += fmt.Sprint(" timeout=", b.timeout)
	}
	switch b.kind {
	case documents:
		text += fmt.Sprintf(" shared=%dx%d", b.documents, b.document)
	case pictures:
		text += fmt.Sprint(" picture=", b.picture)
	case choices:
		text += fmt.Sprint(" n=", b.choices)
	}
	return text + describeHabits(b.silence, b.users)
}
