package cbr

import (
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/dchest/siphash"
)

// Order says whether a model's template prints the tools or the leading system text first. An
// engine recomputes everything after the first difference, so the CBR uses the same order.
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
// before the tools, as model hubs and Ollama spell them. GLM and Qwen from 3.5 on print the tools first.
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

// orderOf is Rules.OrderOf, which is worked out once for requests to the same model.
func (e *Encoder) orderOf(model string, rules *Rules) Order {
	if rules != nil && rules.order != DefaultOrder {
		return rules.order
	}
	if e.ordered.order == DefaultOrder || e.ordered.model != model {
		e.ordered.model, e.ordered.order = model, orderByName(model)
	}
	return e.ordered.order
}

func orderByName(model string) Order {
	if systemFirstModels.MatchString(model) {
		return SystemFirst
	}
	return ToolsFirst
}

// layout holds the encoded members that have a fixed position in the CBR.
type layout struct {
	tools, system, prompt []byte
	unknown               uint64 // digest of what no engine is known to render
	hasUnknown            bool
}

// The key of digests. It need not be secret: the chain's key is, which hashes them again.
const digestK0, digestK1 = 0x6b766361_63627232, 0x64696765_73747321

// write writes the CBR and returns its length: what the encoding starts with, the
// configuration in order, tools and system text, the messages, and the digest of
// unknown members.
func (e *Encoder) write(w io.Writer, req *Request, f *schemaObject, rules *Rules) (int64, error) {
	out := paddingWriter{w: w, media: e.media}
	e.swap = append(e.swap[:0], formatVersion, endpoints[e.endpoint].letter)
	out.write(e.swap)
	model := req.Model
	if e.CacheName != nil {
		model = e.CacheName(model)
	}
	l := e.writeConfiguration(&out, model, f, rules)
	order := ToolsFirst
	if l.tools != nil { // else both orders give the same bytes
		order = e.orderOf(model, rules)
	}
	e.keepOutline(f, &l, order)
	if order == SystemFirst {
		out.write(l.system)
		e.writePrompt(&out, l.prompt, l.tools, e.toolsOffset(&l))
	} else {
		out.write(l.tools)
		out.write(l.system)
		e.writePrompt(&out, l.prompt, nil, 0)
	}
	if l.hasUnknown {
		e.swap = append(appendDigest(e.swap[:0], digestUnknown, l.unknown), tagEnd)
		out.writePlain(e.swap)
	}
	req.Media = out.expanded > 0
	return out.bytes, out.err
}

// toolsOffset returns the offset in the prompt at which the tools go under SystemFirst: after the
// first message if that is the system text, else at the start.
func (e *Encoder) toolsOffset(l *layout) int {
	if l.system == nil && e.ends.lead > 0 {
		return e.ends.lead
	}
	return min(len(l.prompt), 1)
}

// writeConfiguration writes the members that stand before all else, and returns those
// that have a place of their own.
func (e *Encoder) writeConfiguration(out *paddingWriter, model string, f *schemaObject, rules *Rules) (l layout) {
	for _, m := range e.members[f.base:] {
		name, value, encoded := e.keyOf(m), e.valueOf(m), e.out[m.key:m.end]
		if value[0] == tagPrompt {
			l.prompt = value
			continue
		}
		if string(name) == "model" {
			e.swap = append(append(e.swap[:0], "model"...), tagString)
			e.swap = append(append(e.swap, model...), tagEnd)
			out.writePlain(e.swap)
			continue
		}
		switch e.placeOf(rules, name, value) {
		case before:
			switch string(name) {
			case "tools":
				l.tools = encoded
			case endpoints[e.endpoint].system:
				l.system = encoded
			default:
				out.write(encoded)
			}
		case behind:
			l.unknown, l.hasUnknown = siphash.Hash(digestK0^l.unknown, digestK1, encoded), true
		}
	}
	return l
}

// placeOf returns a member's position. Some members that are normally left out are included when
// they do change the prompt.
func (e *Encoder) placeOf(rules *Rules, name, value []byte) place {
	changes := false
	switch string(name) {
	case "max_tokens", "max_completion_tokens":
		changes = e.cutsPrompt
	case "kv_transfer_params":
		changes = isSet(field(value, "prompt_token_ids"))
	}
	if changes && !rules.forcesOut(name) {
		return before
	}
	return rules.placeOf(name, e.endpoint)
}
