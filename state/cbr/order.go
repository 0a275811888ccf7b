package cbr

import (
	"regexp"
	"slices"
	"strings"
)

// Order says whether a model's template prints the tools or the leading system text first. An
// engine recomputes everything after the first difference, so the canonical byte representation
// (CBR) of a request uses the same order.
type Order uint8

// The orders. DefaultOrder is SystemFirst for the models that are known for it by name,
// ToolsFirst for all others.
const (
	DefaultOrder Order = iota
	ToolsFirst
	SystemFirst
)

// DefaultOrders is the edition of the list of models that are known by name. Nodes compare it: with
// different editions they hash some models' prompts differently.
const DefaultOrders = 2

// systemFirstModels matches the names of models whose published templates print the system text
// before the tools, as model hubs and Ollama spell them. GLM and Qwen from 3.5 on print the tools
// first.
var systemFirstModels = regexp.MustCompile(`(?i)` + strings.Join([]string{
	`deepseek-v(3\.2|4)`, `gemma-?4([^b\d]|$)`, `diffusion-?gemma`, `gpt-oss`, `laguna`, `lfm-?2`,
	`llama-?3[._][123]`, `mistral-(large-4|medium-3\.5)`, `muse-(glimmer|spark)`, `nemotron-?3`,
	`olmo-?3`, `qwen(2\.5|3)([-:]|$)`,
}, "|"))

// OrderNames are the orders that ParseOrder reads, from ToolsFirst on.
var OrderNames = []string{"tools-first", "system-first"}

// ParseOrder reads the name of an order; false for anything else.
func ParseOrder(name string) (Order, bool) {
	order := Order(slices.Index(OrderNames, name) + 1)
	return order, order != DefaultOrder
}

// String is the name of the order.
func (o Order) String() string {
	if o == SystemFirst {
		return OrderNames[1]
	}
	return OrderNames[0]
}

// OrderOf is the order that rules give for a model by that name.
func (r *Rules) OrderOf(model string) Order {
	if r != nil && r.order != DefaultOrder {
		return r.order
	}
	return orderByName(model)
}

func orderByName(model string) Order {
	if systemFirstModels.MatchString(model) {
		return SystemFirst
	}
	return ToolsFirst
}
