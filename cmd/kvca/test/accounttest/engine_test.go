package accounttest

import (
	"container/list"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

func mix(hash, value uint64) uint64 {
	hash = (hash ^ value) * 0x9e3779b97f4a7c15
	return hash ^ hash>>29
}

// tokenBytes returns the length of a text's first token: a space with up to 7 letters, up to 2 digits, or up to 2 other characters. That
// gives prose about 5 bytes a token, code 3 and JSON 2.
func tokenBytes(text string) (n int) {
	class := func(c byte) int {
		switch {
		case c >= 'a' && c <= 'z':
			return 0
		case c >= '0' && c <= '9':
			return 1
		}
		return 2
	}
	if text[0] == ' ' && len(text) > 1 {
		n = 1
	}
	first := class(text[n])
	for most := min(n+[]int{7, 2, 2}[first], len(text)); n < most && class(text[n]) == first; {
		n++
	}
	return n
}

func hashOf(text string) (hash uint64) {
	for i := range len(text) {
		hash = hash*131 + uint64(text[i])
	}
	return hash
}

// appendTokens renders a message as a chat template would.
func (m message) appendTokens(tokens []uint64) []uint64 {
	const begin, end = 1, 2
	tokens = append(tokens, begin, hashOf(m.role))
	if m.image != "" {
		count, _ := strconv.Atoi(path.Base(m.image))
		tokens = append(tokens, slices.Repeat([]uint64{hashOf(m.image)}, count)...)
	}
	for text := m.text; text != ""; {
		n := tokenBytes(text)
		tokens = append(tokens, hashOf(text[:n]))
		text = text[n:]
	}
	return append(tokens, end)
}

// blocksOf returns a hash for each full block, which covers all tokens up to the block's end.
func blocksOf(tokens []uint64, size int) (blocks []uint64) {
	hash := uint64(0)
	for i, token := range tokens {
		if hash = mix(hash, token); (i+1)%size == 0 {
			blocks = append(blocks, hash)
		}
	}
	return blocks
}

// cache evicts the least recently used block, and a prompt's last block first.
type cache struct {
	most   int // the capacity in blocks
	order  list.List
	byName map[uint64]*list.Element
}

func newCache(blocks int) *cache { return &cache{most: blocks, byName: map[uint64]*list.Element{}} }

// held counts the leading blocks that are cached.
func (c *cache) held(blocks []uint64) (n int) {
	for n < len(blocks) && c.byName[blocks[n]] != nil {
		n++
	}
	return n
}

func (c *cache) use(blocks []uint64) {
	for _, name := range slices.Backward(blocks) {
		if e := c.byName[name]; e != nil {
			c.order.MoveToFront(e)
		} else {
			c.byName[name] = c.order.PushFront(name)
		}
	}
	for c.order.Len() > c.most {
		delete(c.byName, c.order.Remove(c.order.Back()).(uint64))
	}
}

// truth is the engines' ground truth about all prompt tokens.
type truth struct{ prompt, cached, elsewhere, evicted int64 }

// engines has all engines of one fleet. They inspect each other's caches to find the true cause of
// a miss.
type engines struct {
	fleet
	mu      sync.Mutex
	all     []*engine
	endless *cache
	truth   truth
}

// engine prefills one prompt at a time, and decodes all responses concurrently.
type engine struct {
	*engines
	cache     *cache
	busyUntil time.Time
	running   int
	written   int
	responses map[string][]message
}

func newEngines(f fleet) *engines {
	s := &engines{fleet: f, endless: newCache(1 << 30)}
	blocks := (f.cacheTokens + f.tierTokens) / f.blockTokens
	store := newCache(f.engines * blocks)
	for range f.engines {
		e := &engine{engines: s, cache: newCache(blocks), responses: map[string][]message{}}
		if f.sharesStore {
			e.cache = store
		}
		s.all = append(s.all, e)
	}
	return s
}

func (e *engine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch id, isStored := strings.CutPrefix(r.URL.Path, responsesPath+"/"); {
	case r.URL.Path == "/health":
	case r.URL.Path == "/v1/models":
		io.WriteString(w, `{"data":[{"id":"m","owned_by":"vllm"}]}`)
	case r.URL.Path == "/metrics":
		e.writeMetrics(w)
	case r.URL.Path == chatPath, r.URL.Path == responsesPath:
		e.generate(w, r)
	case isStored && e.history(id) != nil:
		fmt.Fprintf(w, `{"id":%q,"object":"response","status":"completed"}`, id)
	default:
		http.NotFound(w, r)
	}
}

func (e *engine) writeMetrics(w io.Writer) {
	e.mu.Lock()
	running, written := e.running, e.written
	e.mu.Unlock()
	labels := ""
	if e.blockTokens == 528 {
		labels = `,mamba_block_size="528",mamba_cache_mode="align"`
	}
	if e.tierTokens > 0 {
		labels += `,kv_offloading_size="64"`
	}
	if e.tellsCache {
		fmt.Fprintf(w, "vllm:cache_config_info{block_size=\"%d\",num_gpu_blocks=\"%d\"%s} 1\n", e.blockTokens, e.cacheTokens/e.blockTokens, labels)
	}
	fmt.Fprintf(w, "vllm:num_requests_running %d\nvllm:num_requests_waiting 0\nvllm:generation_tokens_total %d\n", running, written)
}

func (e *engine) history(id string) []message {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.responses[id])
}

// timePerToken is the decode time of one output token.
const timePerToken = 10 * time.Millisecond

func (e *engine) generate(w http.ResponseWriter, r *http.Request) {
	var q request
	if err := json.NewDecoder(r.Body).Decode(&q); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	messages := append(e.history(q.Previous), q.messages()...)
	var tokens []uint64
	if q.Instructions != "" {
		tokens = message{role: "system", text: q.Instructions}.appendTokens(tokens)
	}
	for _, m := range messages {
		tokens = m.appendTokens(tokens)
	}
	d := newDice(hashOf(messages[len(messages)-1].text))
	answer := d.message("assistant", content{prose, q.AnswerBytes})
	u := usage{prompt: len(tokens)}
	tokens = answer.appendTokens(tokens)
	u.answer = len(tokens) - u.prompt
	blocks := blocksOf(tokens, e.blockTokens)

	u.cached = e.prefill(blocks[:u.prompt/e.blockTokens], u.prompt, q.Previous != "")
	if q.Stream {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprintf(w, "data: {\"choices\":[{\"index\":0,\"delta\":{\"content\":%q}}]}\n\n", answer.text)
		w.(http.Flusher).Flush()
	}
	time.Sleep(time.Duration(u.answer) * timePerToken)
	id := fmt.Sprintf("resp_%x", d.Uint64())
	e.finish(blocks, id, append(messages, answer))
	u.write(w, &q, id, answer.text)
}

// prefill adds a prompt to the ground truth, waits until the prompt is computed, and returns its
// cached tokens. A pinned request has a previous_response_id, so no other engine could have served
// it.
func (e *engine) prefill(blocks []uint64, tokens int, isPinned bool) (cached int) {
	e.mu.Lock()
	reusable := blocks[:(tokens-1)/e.blockTokens] // the last token is always computed
	anywhere := 0
	for _, other := range e.all {
		if !isPinned || other == e {
			anywhere = max(anywhere, other.cache.held(reusable)*e.blockTokens)
		}
	}
	cached = e.cache.held(reusable) * e.blockTokens
	e.truth.prompt += int64(tokens)
	e.truth.cached += int64(cached)
	e.truth.elsewhere += int64(anywhere - cached)
	e.truth.evicted += int64(e.endless.held(reusable)*e.blockTokens - anywhere)
	e.cache.use(blocks)
	e.endless.use(blocks)
	e.running++
	wait := max(time.Until(e.busyUntil), 0) + time.Duration(tokens-cached)*time.Second/time.Duration(e.tokensPerSecond)
	e.busyUntil = time.Now().Add(wait)
	e.mu.Unlock()
	time.Sleep(wait)
	return cached
}

// finish caches a prompt with its response, and stores their messages.
func (e *engine) finish(blocks []uint64, id string, messages []message) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.cache.use(blocks)
	e.endless.use(blocks)
	e.responses[id] = messages
	e.running--
	e.written++
}

// usage has the tokens of one request.
type usage struct{ prompt, cached, answer int }

// write writes the end of the response to q.
func (u usage) write(w http.ResponseWriter, q *request, id, text string) {
	counts := fmt.Sprintf(`{"prompt_tokens":%d,"completion_tokens":%d,"prompt_tokens_details":{"cached_tokens":%d}}`, u.prompt, u.answer, u.cached)
	if q.Stream {
		fmt.Fprintf(w, "data: {\"choices\":[{\"index\":0,\"delta\":{},\"finish_reason\":\"stop\"}],\"usage\":%s}\n\ndata: [DONE]\n\n", counts)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	if q.Input == nil {
		fmt.Fprintf(w, `{"choices":[{"message":{"content":%q},"finish_reason":"stop"}],"usage":%s}`, text, counts)
		return
	}
	fmt.Fprintf(w, `{"id":%q,"object":"response","status":"completed","output":[{"type":"message","content":[{"type":"output_text","text":%q}]}],`+
		`"usage":{"input_tokens":%d,"output_tokens":%d,"input_tokens_details":{"cached_tokens":%d}}}`, id, text, u.prompt, u.answer, u.cached)
}
