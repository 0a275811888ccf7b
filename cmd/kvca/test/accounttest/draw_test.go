package accounttest

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"time"
)

// dice is a seeded random generator.
type dice struct{ *rand.Rand }

func newDice(seed uint64) dice { return dice{rand.New(rand.NewPCG(seed, 11))} }

// between returns a log-uniform random number from low to high.
func (d dice) between(low, high float64) float64 { return low * math.Pow(high/low, d.Float64()) }

// about returns 0.5 to 1.5 times n.
func (d dice) about(n int) int { return int(float64(n) * (0.5 + d.Float64())) }

func (d dice) chance(p float64) bool { return d.Float64() < p }

func oneOf[T any](d dice, choices ...T) T { return choices[d.IntN(len(choices))] }

// kind is what a message consists of.
type kind string

const (
	prose   kind = "prose"
	code    kind = "code"
	records kind = "JSON"
	image   kind = "image"
)

var (
	words = strings.Fields(`the of and to in is that for with as on by this from which have their would about other there between
		customer contract payment delivery question answer report number system service request summary company document important following`)
	operators = []string{" := ", "(", ").", ", ", " + ", "[i] = ", ")\n\t", " != nil {\n\t\t", "\n\t}\n\t", "_"}
)

// text returns random text of roughly the given length.
func (d dice) text(k kind, bytes int) string {
	var b strings.Builder
	for b.Len() < bytes {
		switch k {
		case code:
			b.WriteString(oneOf(d, words...) + oneOf(d, operators...))
		case records:
			fmt.Fprintf(&b, `{"%s":%d,"id":"%x"},`, oneOf(d, words...), d.IntN(1e6), d.Uint32())
		default:
			b.WriteString(" " + oneOf(d, words...))
		}
	}
	return b.String()
}

// message is a text, or an image with a caption. An image's URL ends with its number of tokens.
type message struct{ role, text, image string }

// content is how an application fills one of its messages.
type content struct {
	kind kind
	size int // bytes, or the tokens of an image
}

func (d dice) content(leastBytes, mostBytes float64) content {
	if k := oneOf(d, prose, code, records, image); k != image {
		return content{k, int(d.between(leastBytes, mostBytes))}
	}
	return content{image, int(d.between(256, 4000))}
}

func (d dice) message(role string, c content) message {
	if c.kind == image {
		return message{role, d.text(prose, 60), fmt.Sprintf("data:image/png;base64,%x/%d", d.Uint64(), d.about(c.size))}
	}
	return message{role: role, text: d.text(c.kind, d.about(c.size))}
}

// application is one kind of client.
type application struct {
	// systems is the number of distinct system prompts.
	systems              int
	system, first, later content
	// mixed says that half of the later messages are short questions.
	mixed         bool
	turns         int
	answerBytes   int
	stored, stamp bool
	streams       bool
}

func (d dice) application() application {
	a := application{
		systems: oneOf(d, 1, 1, 3, 12), system: content{oneOf(d, prose, prose, prose, code, records), int(d.between(1500, 12_000))},
		first: d.content(500, 8000), later: d.content(200, 3000), mixed: d.chance(0.4),
		turns: oneOf(d, 1, 1, 3, 5, 7), answerBytes: int(d.between(100, 1500)), stamp: d.chance(0.08), streams: d.chance(0.5),
	}
	if a.turns > 1 {
		a.systems = oneOf(d, 0, 1, 1, 3)
		a.stored = d.chance(0.3)
	}
	return a
}

func (a application) String() string {
	text := fmt.Sprintf("%d x %v, %v", a.systems, a.system, a.first)
	if a.turns > 1 {
		text += fmt.Sprintf(", %d turns of %v", a.turns, a.later)
	}
	return text + label(a.mixed && a.turns > 1, "mixed") + label(a.stored, "stored") + label(a.stamp, "stamp")
}

func label(isSet bool, name string) string {
	if isSet {
		return ", " + name
	}
	return ""
}

// conversation is what one client sends. It does not depend on the fleet.
type conversation struct {
	application
	start  time.Duration
	system string
	turns  []turn
}

type turn struct {
	message message
	node    int
	pause   time.Duration // before the turn
}

// fleet describes the engines and the nodes. A remedy changes it.
type fleet struct {
	engines, nodes           int
	blockTokens, cacheTokens int
	// tierTokens is the size of each engine's CPU offloading cache.
	tierTokens int
	// With tellsCache, the engines' metrics report the cache size and the block size. With
	// sharesStore, all engines share one KV store.
	tellsCache, sharesStore bool
	tokensPerSecond         int
	ttl, sessionWait        time.Duration
	policy                  string
	dropsStamps             bool
}

// draw is the traffic and the fleet of one seed.
type draw struct {
	seed uint64
	fleet
	applications  []application
	conversations []conversation
}

const (
	// requestsPerDraw is about how many requests a draw has.
	requestsPerDraw = 240
	// startsWithin is the time in which all conversations begin.
	startsWithin = time.Minute
)

func newDraw(seed uint64) draw {
	d := newDice(seed)
	w := draw{seed: seed, fleet: fleet{
		engines: 1 + d.IntN(4), nodes: oneOf(d, 1, 3), blockTokens: oneOf(d, 16, 16, 32, 64, 128, 256, 528), tellsCache: d.chance(0.9),
		tokensPerSecond: int(d.between(4000, 40_000)), ttl: 10 * time.Minute, policy: "cost",
	}}
	switch {
	case d.chance(0.12):
		w.ttl = 4 * time.Second
	case d.chance(0.08):
		w.policy = "round-robin"
	}
	for range oneOf(d, 1, 1, 2) {
		w.applications = append(w.applications, d.application())
	}
	for _, a := range w.applications {
		w.addConversations(d, a)
	}
	all, longest := w.countTokens()
	share := d.between(0.03, 0.5) // the share of all tokens that the caches hold
	if d.chance(0.35) {
		share = d.between(0.7, 6)
	}
	w.cacheTokens = max(int(share*float64(all))/w.engines, 2*longest) / w.blockTokens * w.blockTokens
	return w
}

func (w *draw) addConversations(d dice, a application) {
	systems := []string{""}
	if a.systems > 0 {
		systems = nil
	}
	for range a.systems {
		systems = append(systems, d.message("system", a.system).text)
	}
	for range requestsPerDraw / len(w.applications) / a.turns {
		c := conversation{application: a, start: time.Duration(d.Int64N(int64(startsWithin))), system: oneOf(d, systems...)}
		c.turns = []turn{{message: d.message("user", a.first), node: d.IntN(w.nodes)}}
		for len(c.turns) < a.turns {
			next := a.later
			if a.mixed && d.chance(0.5) {
				next = content{prose, 200}
			}
			c.turns = append(c.turns, turn{d.message("user", next), d.IntN(w.nodes), time.Duration(d.between(3, 20) * float64(time.Second))})
		}
		w.conversations = append(w.conversations, c)
	}
}

// countTokens returns the approximate number of distinct tokens in the traffic, and the length of
// its longest conversation.
func (w *draw) countTokens() (all, longest int) {
	systems := map[string]int{}
	for _, c := range w.conversations {
		if systems[c.system] == 0 {
			systems[c.system] = len(message{text: c.system}.appendTokens(nil))
			all += systems[c.system]
		}
		own := 0
		for _, t := range c.turns {
			own += len(t.message.appendTokens(nil)) + c.answerBytes/5
		}
		all += own
		longest = max(longest, own+systems[c.system])
	}
	return all, longest
}

func (w draw) String() string {
	text := fmt.Sprintf("%d nodes, %d engines of %d tokens in blocks of %d", w.nodes, w.engines, w.cacheTokens, w.blockTokens)
	text += label(!w.tellsCache, "untold") + label(w.ttl < time.Minute, "short TTL") + label(w.policy != "cost", w.policy)
	for _, a := range w.applications {
		text += "; " + a.String()
	}
	return text
}
