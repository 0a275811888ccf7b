package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/kvindex/feed"
	"kvca/proxy/kvindex/tokens"
	"kvca/state/enginehash"
	"kvca/state/kvindex"
)

// KVIndex holds the settings of the KV index and of tokenizing.
type KVIndex struct {
	// Events maps backend IDs, or EveryBackend, to event endpoints.
	Events map[string]string
	// newest is the backend that --events was last given for.
	newest string
	// hashes is keyed like Events, for engines whose events carry no tokens.
	hashes map[string]blockHashes
	// MaxBytes bounds the index's memory.
	MaxBytes int64
	// Prompts configures tokenizing. Tokenizers maps models to directories; "" is the default.
	Prompts    tokens.Config
	Tokenizers map[string]string
	// LoadOnly marks the models ("" for all) that fall back to load instead of the block map.
	LoadOnly map[string]bool
}

// EveryBackend is the key for all backends without an entry of their own.
const EveryBackend = "*"

// EventsOf returns a backend's event endpoints, or "". own, from the backend's settings, wins.
func (x *KVIndex) EventsOf(id, own string) string {
	return cmp.Or(own, x.Events[id], x.Events[EveryBackend])
}

// finish validates related settings. Each error begins with its key.
func (x *KVIndex) finish(backends []backend.Config) (faults []error) {
	if x.Prompts.Preference == tokens.PreferLocal && len(x.Tokenizers) == 0 {
		faults = append(faults, errors.New("tokens: local: no tokenizer is configured: want --tokenizer, or auto"))
	}
	for _, b := range backends {
		if b.Events != "" && x.Events[b.ID] != "" {
			faults = append(faults, fmt.Errorf("events: %s is given twice, here and by the backend's own key events: keep one", b.ID))
		}
	}
	return faults
}

func (s *Settings) indexOptions() []*Option {
	return []*Option{
		newOption("events", "a backend's stream of KV events (* for all): a tcp:// endpoint, bind:tcp://... to let the engine connect, or auto to ask it").
			anyCaseIn(lowerAuto).list("ID=ENDPOINT[,REPLAY]", s.addEvents),
		newOption("block-hashes", "hash algorithm (sha256_cbor, sha256, xxhash_cbor or xxhash), block size and PYTHONHASHSEED of an engine whose events carry no tokens; * for all backends").
			anyCaseIn(lowerAlgorithm).list("ID=ALGORITHM/TOKENS[/SEED]", s.addHashes),
		newOption("max-kv-index-bytes", "memory limit of the KV index, about 48 bytes per block").
			size(&s.Index.MaxBytes, kvindex.MinBytes, kvindex.MaxBytes).withDefault("256MiB"),
		newOption("tokenizer", "directory with a model's tokenizer.json and chat template; it is used only if it gives the same tokens as the engine in a self-test").
			list("[MODEL=]DIR", s.addTokenizer),
		newOption("tokens", "where prompts are tokenized: auto (a --tokenizer that agrees with the engine, else the engine), engine, or local (a --tokenizer, without waiting for the self-test)").
			anyCase().text("WAY", (*string)(&s.Index.Prompts.Preference), oneOf(string(tokens.Auto), string(tokens.PreferEngine), string(tokens.PreferLocal))).withDefault(string(tokens.Auto)),
		newOption("token-budget", "timeout for tokenizing a request, or 3 % of its expected prefill if that is longer; after the timeout, the request is routed by the block map").
			duration(&s.Index.Prompts.Budget, time.Millisecond, 250*time.Millisecond).withDefault("20ms"),
		newOption("index-fallback", "how to route a request when the KV index can't be used: map (the default) or load").
			anyCaseIn(lowerAfterModel).list("[MODEL=]WAY", s.addIndexFallback),
		newOption("tier-weights", "relative value of a cached block in GPU memory and in each offloaded cache").
			value("TIER=X,...", func(v string) error {
				parts := make(map[string]*float64)
				for t := range kvindex.Tier(kvindex.Tiers) {
					parts[t.String()] = &s.Router.Tiers[t]
				}
				return readWeights(v, parts)
			}).withDefault("gpu=1,cpu=0.7,ssd=0.4,remote=0.2").anyCase(),
	}
}

// addEvents parses ID=ENDPOINT[,REPLAY]. Variables are split at commas, so a value without an ID is
// the previous backend's replay endpoint.
func (s *Settings) addEvents(v string) error {
	x := &s.Index
	if x.newest != "" && !strings.Contains(v, "=") && strings.Contains(v, "://") && !strings.Contains(x.Events[x.newest], ",") {
		whole := x.Events[x.newest] + "," + v
		_, err := feed.ParseSpec(whole)
		x.Events[x.newest] = whole
		return err
	}
	id, spec, found := strings.Cut(v, "=")
	if !found || id == "" || spec == "" {
		return fmt.Errorf("%q: want ID=ENDPOINT, such as gpu-1=tcp://10.0.0.1:5557,tcp://10.0.0.1:5657, or ID=auto", v)
	}
	if x.Events[id] != "" {
		return fmt.Errorf("%q: %s is given twice: keep one", v, id)
	}
	x.Events[id], x.newest = spec, id
	parsed, err := feed.ParseSpec(spec)
	if err == nil && id == EveryBackend && !parsed.Auto {
		err = fmt.Errorf("%q: backends can't share one endpoint: want *=auto", v)
	}
	return err
}

// blockHashes is how an engine hashes its blocks.
type blockHashes struct {
	chain  *enginehash.Chain
	tokens int
}

// addHashes reads ID=ALGORITHM/TOKENS[/SEED].
func (s *Settings) addHashes(v string) error {
	id, text, _ := strings.Cut(v, "=")
	algorithm, rest, _ := strings.Cut(text, "/")
	size, seed, _ := strings.Cut(rest, "/")
	if id == "" || size == "" {
		return fmt.Errorf("%q: want ID=ALGORITHM/TOKENS[/SEED], such as gpu-1=sha256_cbor/16/0", v)
	}
	if _, again := s.Index.hashes[id]; again {
		return fmt.Errorf("%q: %s is given twice: keep one", v, id)
	}
	tokens, err := readCount(size)
	if err != nil || tokens < 1 || tokens > kvindex.MaxBlockSize {
		return fmt.Errorf("%q: %q tokens a block: want 1 to %d", v, size, kvindex.MaxBlockSize)
	}
	chain, err := enginehash.New(algorithm, seed)
	s.Index.hashes[id] = blockHashes{chain, tokens}
	return err
}

// HashesOf returns an engine's hash chain and block size, or nil if its events carry tokens.
func (x *KVIndex) HashesOf(id string) (*enginehash.Chain, int) {
	h, own := x.hashes[id]
	if !own {
		h = x.hashes[EveryBackend]
	}
	return h.chain, h.tokens
}

// cutModel splits [MODEL=]VALUE.
func cutModel(v string) (model, value string) {
	if i := strings.Index(v, "="); i > 0 {
		return v[:i], v[i+1:]
	}
	return "", v
}

func (s *Settings) addTokenizer(v string) error {
	model, dir := cutModel(v)
	if dir == "" {
		return fmt.Errorf("%q: want DIR or MODEL=DIR", v)
	}
	if s.Index.Tokenizers[model] != "" {
		return fmt.Errorf("%q: given twice for the same model: keep one", v)
	}
	s.Index.Tokenizers[model] = dir
	f, err := os.Open(filepath.Join(dir, "tokenizer.json"))
	if err != nil {
		return fmt.Errorf("%q: can't be read (%w): want a directory with tokenizer.json", v, err)
	}
	return f.Close()
}

func (s *Settings) addIndexFallback(v string) error {
	model, way := cutModel(v)
	if way != "map" && way != "load" {
		return fmt.Errorf("%q: want [MODEL=]WAY, where WAY is map or load", v)
	}
	s.Index.LoadOnly[model] = way == "load"
	return nil
}

// readWeights parses NAME=X,NAME=X and leaves the other values unchanged.
func readWeights(v string, parts map[string]*float64) error {
	for part := range strings.SplitSeq(v, ",") {
		name, text, found := strings.Cut(strings.TrimSpace(part), "=")
		at := parts[name]
		if !found || at == nil {
			return fmt.Errorf("%q: want NAME=X with the names %s", part, strings.Join(slices.Sorted(maps.Keys(parts)), ", "))
		}
		if err := store(at, readFloat)(text); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

func (s *Settings) setGuard(v string) error {
	requests, factor, found := strings.Cut(v, ",")
	if !found {
		return fmt.Errorf("%q: want REQUESTS,FACTOR, such as 32,1.1", v)
	}
	if err := store(&s.Router.Guard.Absolute, readFloat)(strings.TrimSpace(requests)); err != nil {
		return fmt.Errorf("%q: REQUESTS: %w", v, err)
	}
	if err := store(&s.Router.Guard.Relative, readFloat)(strings.TrimSpace(factor)); err != nil {
		return fmt.Errorf("%q: FACTOR: %w", v, err)
	}
	return nil
}
