package dialect

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"

	"kvca/router/fleet"
)

// llamaDefaultSlots is what llama.cpp has without --parallel. Only then do its slots share one
// context by default.
const llamaDefaultSlots = 4

// llamaPausesSince is the first build of llama.cpp that does not fail all running requests when
// their shared context is full.
const llamaPausesSince = 13487

// llamaCpp is llama-server, with one model or in its router mode. In that mode, one address serves
// several models and loads them on demand. A slot runs one request and keeps that prompt cached.
var llamaCpp = &Dialect{
	Name:  "llama.cpp",
	owner: "llamacpp",

	metricsFlag:      "--metrics",
	IgnoresCacheSalt: true,
	CacheSwitch:      "cache_prompt",

	modelMetricsPaths: llamaMetricsPaths,

	metricPrefixes: []string{"llamacpp:"},
	metrics: map[string]sampleReader{
		"llamacpp:requests_processing":    (*scraper).addRunning,
		"llamacpp:requests_deferred":      (*scraper).addWaiting,
		"llamacpp:kv_cache_usage_ratio":   (*scraper).addUsage,
		"llamacpp:prompt_tokens_total":    (*scraper).addWork,
		"llamacpp:tokens_predicted_total": (*scraper).addWork,
		"llamacpp:n_decode_total":         (*scraper).addWork,
	},
	// Its count of prompt tokens omits cached tokens.
	counters:       counterNames{generated: "llamacpp:tokens_predicted_total"},
	readProperties: readLlamaProperties,

	fixCard:       hideLlamaCommandLine,
	contextLength: llamaContextLength,
	aliases:       llamaAliases,

	AssumesModel: true,

	signs: Signs{NeverAborts: true, ReportsProgress: true},
	errors: errorWords{
		tooLong: []string{"exceed_context_size_error", "exceeds the available context size"},
		badRequest: []string{ // it returns 500 to most requests that it can't parse or render
			"input is not supported", "unsupported tool type", "unsupported content", "unsupported param", "requires --jinja",
			"failed to parse tool", "failed to parse messages", "failed to load image", "invalid url", "too large to process",
			"[json.exception", "jinja exception", "raise_exception",
		},
		loadFailed: []string{` failed to load"`, "model limit reached"},
		noPath:     []string{`"FileNotFound"`},
	},
}

// readLlamaProperties reads the server's slots, its context and its loaded models. Each figure of a
// fleet.Capacity is a Value with its origin: FromEngine if the server has reported it, and
// FromDefault if it is assumed. SavesSlots says that the server may save a slot's prompt before it
// overwrites it, and SharedContext is how many tokens all slots have together. Only versions that
// can sleep have is_sleeping.
func readLlamaProperties(get Getter, cards []ModelCard) (Properties, error) {
	var props struct {
		Slots    int    `json:"total_slots"`
		Build    string `json:"build_info"`
		Sleeping *bool  `json:"is_sleeping"`
		Autoload *bool  `json:"models_autoload"`
		// MaxModels is the router mode's --models-max, where 0 is any number.
		MaxModels *int `json:"max_instances"`
		Slot      struct {
			Context int32 `json:"n_ctx"`
		} `json:"default_generation_settings"`
	}
	if err := get("/props", &props); err != nil {
		return Properties{}, err
	}
	c := fleet.Capacity{
		Kind:       FromEngine(fleet.CacheSlots),
		Slots:      fleet.Count(llamaDefaultSlots, fleet.FromDefault),
		SavesSlots: true,
		Loaded:     llamaLoadedModels(cards),
		NoAutoload: props.Autoload != nil && !*props.Autoload,
	}
	c.KeepsSeveralModels = len(c.Loaded.Value) > 1 || props.MaxModels != nil && *props.MaxModels != 1
	c.SlotsPerModel = c.KeepsSeveralModels // see loadsOnDemand
	readRouterSlots(get, cards, &c)
	if props.Slots > 0 && props.Slots <= MaxSlots {
		c.Slots = FromEngine(props.Slots)
		c.Tokens = fleet.Count(props.Slots*int(props.Slot.Context), fleet.FromEngine)
	}
	if props.Slots == llamaDefaultSlots && !pausesWhenFull(props.Build) { // see TestSlotContexts
		c.SharedContext = fleet.Count(int(props.Slot.Context), fleet.FromDefault)
		c.Tokens = c.SharedContext
	}
	if props.Sleeping != nil && *props.Sleeping {
		c.Loaded = FromEngine([]string{})
	}
	maySleep := props.Sleeping != nil || slices.ContainsFunc(cards, func(c ModelCard) bool { return c.maySleep })
	return Properties{Capacity: c, MaySleep: maySleep}, nil
}

// pausesWhenFull reports whether a build_info, such as b13500-1a2b3c4, names a build that pauses
// one request when a shared context is full. Some packages call every build b1, and so count as
// old.
func pausesWhenFull(buildInfo string) bool {
	var build int
	_, _ = fmt.Sscanf(buildInfo, "b%d", &build) // it stays 0 for another text
	return build >= llamaPausesSince
}

// maxRouterModels bounds the loaded models of one router that are asked for their slots and their
// metrics.
const maxRouterModels = 16

// routerQuery makes a path of the router mode reach one model's server. Without autoload=false it
// would load that model.
func routerQuery(c ModelCard) string { return "?model=" + url.QueryEscape(c.ID) + "&autoload=false" }

// readyModels returns the cards of the router mode whose servers can respond.
func readyModels(cards []ModelCard) []ModelCard {
	ready := slices.DeleteFunc(slices.Clone(cards), func(c ModelCard) bool { return llamaLoadStatus(c) != "loaded" })
	return ready[:min(len(ready), maxRouterModels)]
}

// readRouterSlots asks the router mode's loaded models for their slots. Where each model has its
// own, the others get the default until they report theirs. Without a limit, the upload that loads
// a model would put its whole backlog into the engine, and drive other models' chats away.
func readRouterSlots(get Getter, cards []ModelCard, c *fleet.Capacity) {
	if c.SlotsPerModel {
		c.ModelSlots = make(map[string]int, len(cards))
		for _, card := range cards {
			c.ModelSlots[card.ID] = llamaDefaultSlots
		}
	}
	for _, card := range readyModels(cards) {
		var props struct {
			Slots int `json:"total_slots"`
		}
		_ = get("/props"+routerQuery(card), &props) // it may just have been evicted
		switch {
		case props.Slots <= 0 || props.Slots > MaxSlots:
		case c.SlotsPerModel:
			c.ModelSlots[card.ID] = props.Slots
		default:
			c.Slots = FromEngine(props.Slots)
		}
	}
}

// llamaMetricsPaths lists the metrics of the router mode. Among several models it leaves out those
// that may sleep: the scrapes that a busy model causes would keep them awake.
func llamaMetricsPaths(cards []ModelCard) (paths []string, perModel bool) {
	if llamaLoadStatus(cards[0]) == "" {
		return nil, false
	}
	ready := readyModels(cards)
	for _, card := range ready {
		if len(ready) == 1 || !card.maySleep {
			paths = append(paths, "/metrics"+routerQuery(card))
		}
	}
	return paths, true
}

// llamaLoadedModels reads the cards of the router mode. Other cards leave it unknown.
func llamaLoadedModels(cards []ModelCard) fleet.Sourced[[]string] {
	if llamaLoadStatus(cards[0]) == "" {
		return fleet.Sourced[[]string]{}
	}
	names := []string{}
	for _, card := range cards {
		if status := llamaLoadStatus(card); status == "loaded" || status == "loading" {
			names = append(names, card.ID)
		}
	}
	return FromEngine(names)
}

// llamaLoadStatus returns the value of the status in a card of the router mode, or "" for other
// cards.
func llamaLoadStatus(c ModelCard) string {
	var status struct{ Value string }
	if json.Unmarshal(c.Extra["status"], &status) != nil {
		return ""
	}
	return status.Value
}

// IsLoading reports whether a card says that its model is being loaded.
func IsLoading(c ModelCard) bool { return llamaLoadStatus(c) == "loading" }

// hideLlamaCommandLine reduces a card's status to its value. The rest has the engine's arguments
// and files, which are not for clients.
func hideLlamaCommandLine(c *ModelCard) {
	if value := llamaLoadStatus(*c); value != "" {
		c.maySleep = bytes.Contains(c.Extra["status"], []byte(`"--sleep-idle-seconds"`))
		c.Extra["status"], _ = json.Marshal(map[string]string{"value": value}) // strings can't fail
	}
}

// loadStatuses are the values of llamaLoadStatus, from the farthest from a response to the nearest.
// Cards of other engines have "".
var loadStatuses = []string{"unloaded", "sleeping", "", "loading", "loaded"}

// MergeLoadStatus gives the merged fields of two engines' cards the status of the engine that would
// respond sooner.
func MergeLoadStatus(merged map[string]json.RawMessage, a, b ModelCard) {
	first, second := llamaLoadStatus(a), llamaLoadStatus(b)
	if slices.Index(loadStatuses, second) > slices.Index(loadStatuses, first) {
		a = b
	}
	switch {
	case first == second:
	case llamaLoadStatus(a) == "":
		delete(merged, "status")
	default:
		merged["status"] = a.Extra["status"]
	}
}

func llamaContextLength(c ModelCard) int64 {
	var meta struct {
		Context int64 `json:"n_ctx"`
	}
	_ = json.Unmarshal(c.Extra["meta"], &meta) // an odd field gives no length
	return max(meta.Context, 0)
}

func llamaAliases(c ModelCard) (aliases []string) {
	_ = json.Unmarshal(c.Extra["aliases"], &aliases) // most cards have none
	return aliases
}

// loadsOnDemand describes a server that has these models in memory, and is assumed to run them on
// llama.cpp with its defaults. running is the number of those models, since one may have several
// names.
//
// Each model has slots of its own only while the server runs several at once. One that swaps them
// serves one model at a time. Requests for the others should then wait in the gateway, where
// priorities hold and another server may become free.
func loadsOnDemand(loaded []string, running int) Properties {
	return Properties{Capacity: fleet.Capacity{
		Kind:       fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheSlots, From: fleet.FromDefault},
		Slots:      fleet.Count(llamaDefaultSlots, fleet.FromDefault),
		SavesSlots: true,
		Loaded:     FromEngine(loaded[:min(len(loaded), MaxModels)]),

		SlotsPerModel:      running > 1,
		KeepsSeveralModels: running > 1,
	}}
}
