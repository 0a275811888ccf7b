package fleet_test

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/routertest"
	"kvca/state/blockmap"
)

// loneClient sends one request at a time to an idle fleet, so that load never spreads its
// conversations. Each engine keeps the latest conversations, up to a number of tokens.
type loneClient struct {
	*routertest.Rig
	gap         time.Duration
	chats       []*routertest.Chat
	cacheTokens int64
	caches      map[*fleet.Backend][]cachedChat // the latest first
}

type cachedChat struct {
	chat   *routertest.Chat
	tokens int64
}

// drawLoneClient draws 2 to 6 engines that report a cache of toldTokens, a gap of 1 ms to 10 s, and
// first prompts of 1,000 to 8,000 tokens. Together the prompts take fill times the reported
// capacity.
func drawLoneClient(t *testing.T, seed uint64, toldTokens int, fill float64) *loneClient {
	chance := rand.New(rand.NewPCG(seed, 1))
	between := func(low, high float64) float64 { return low * math.Pow(high/low, chance.Float64()) }
	engines, tokens := 2+chance.IntN(5), int(between(1000, 8000))
	c := &loneClient{gap: time.Duration(between(1e6, 1e10)), cacheTokens: int64(toldTokens), caches: map[*fleet.Backend][]cachedChat{}}
	c.Rig = routertest.NewOnMap(quiet{t}, engines, blockmap.Config{MaxBytes: 64 << 20, TTL: 24 * time.Hour})
	*c.Random = *chance
	c.DescribeAll(gpuOnly(toldTokens))
	for user := range int(fill * float64(engines*toldTokens) / float64(tokens)) {
		c.chats = append(c.chats, routertest.NewChat(user, routertest.Text(user, 4*tokens-2000)))
	}
	return c
}

// playRound sends one turn of each chat in random order, and returns the fraction of turns that hit
// the cache.
func (c *loneClient) playRound() (found float64) {
	for _, i := range c.Random.Perm(len(c.chats)) {
		c.Clock += c.gap
		req := c.chats[i].Next()
		ticket := c.MustRoute(req)
		cached := c.store(ticket.Backend, cachedChat{c.chats[i], req.Bytes / 4})
		ticket.Begin()
		ticket.Observe(req.Bytes/4, cached)
		ticket.Close()
		if req.Bytes/4-cached < 600 { // a turn adds 500 tokens
			found += 1 / float64(len(c.chats))
		}
	}
	return found
}

// store adds a turn to the engine's cache, and returns how many of the chat's tokens were cached
// before.
func (c *loneClient) store(b *fleet.Backend, turn cachedChat) (cached int64) {
	kept, room := []cachedChat{turn}, c.cacheTokens-turn.tokens
	for _, old := range c.caches[b] {
		if old.chat == turn.chat {
			cached = old.tokens
		} else if room -= old.tokens; room >= 0 {
			kept = append(kept, old)
		}
	}
	c.caches[b] = kept
	return cached
}

func TestLoneClientsDocumentsSpreadOverIdleEngines(t *testing.T) {
	for seed := range uint64(24) {
		c := drawLoneClient(t, seed, 200_000, 0.6)
		c.playRound()
		if found := c.playRound(); found < 0.98 {
			t.Errorf("draw %d: of %d documents on %d engines, %v apart, %.2f are found again", seed, len(c.chats), len(c.Members), c.gap, found)
		}
	}
}

func TestUnreportedOffloadedCacheIsSoonUsedOnAllEngines(t *testing.T) {
	for seed := range uint64(24) {
		c := drawLoneClient(t, seed, 30_000, 4)
		c.cacheTokens = math.MaxInt64
		for range 3 {
			c.playRound()
		}
		if found := c.playRound(); found < 0.98 {
			t.Errorf("draw %d: of %d chats on %d engines, %v apart, %.2f find their last turn", seed, len(c.chats), len(c.Members), c.gap, found)
		}
	}
}
