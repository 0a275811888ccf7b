package cbr

import (
	"bytes"
	"io"

	"github.com/dchest/siphash"

	"kvca/state/chain"
)

// write writes the CBR and returns its length: what the encoding starts with, the
// configuration in order, tools and system text, the messages, and the digest of
// unknown fields.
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

// layout holds the encoded fields that have a fixed position in the CBR.
type layout struct {
	tools, system, prompt []byte
	unknown               uint64 // digest of what no engine is known to render
	hasUnknown            bool
}

func (l *layout) addUnknown(encoded []byte) {
	l.unknown = siphash.Hash(digestK0^l.unknown, digestK1, encoded)
	l.hasUnknown = true
}

// The key of digests. It need not be secret: the chain's key is, which hashes them again.
const digestK0, digestK1 = 0x6b766361_63627232, 0x64696765_73747321

// orderOf is Rules.OrderOf.
func (e *Encoder) orderOf(model string, rules *Rules) Order {
	if rules != nil && rules.order != DefaultOrder {
		return rules.order
	}
	return e.templateOf(model).order
}

// knownTemplate is what a model's name says of its chat template.
type knownTemplate struct {
	model          string
	order          Order // DefaultOrder in the zero value only
	rendersFormats bool
}

// templateOf works that out once for requests to the same model.
func (e *Encoder) templateOf(model string) *knownTemplate {
	if e.template.order == DefaultOrder || e.template.model != model {
		e.template = knownTemplate{model, orderByName(model), formatRenderingModels.MatchString(model)}
	}
	return &e.template
}

// toolsOffset returns the offset in the prompt at which the tools go under SystemFirst: after the
// first message if that is the system text, else at the start.
func (e *Encoder) toolsOffset(l *layout) int {
	if l.system == nil && e.ends.lead > 0 {
		return e.ends.lead
	}
	return min(len(l.prompt), 1)
}

// writeConfiguration writes the fields that stand before all else, and returns those
// that have a place of their own.
func (e *Encoder) writeConfiguration(out *paddingWriter, model string, f *schemaObject, rules *Rules) (l layout) {
	for _, m := range e.fields[f.base:] {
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
		switch e.positionOf(rules, model, name, value) {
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
			l.addUnknown(encoded)
		case nestedFormat:
			if format := e.writeWithoutFormat(out, name, value); format != nil {
				l.addUnknown(name)
				l.addUnknown(format)
			}
		}
	}
	return l
}

// positionOf returns a field's position. Some fields that are normally left out are included when
// they do change the prompt. It never returns answerFormat, and nestedFormat only for an object.
func (e *Encoder) positionOf(rules *Rules, model string, name, value []byte) position {
	changes := false
	switch string(name) {
	case "max_tokens", "max_completion_tokens":
		changes = e.cutsPrompt
	case "kv_transfer_params":
		changes = isSet(findField(value, "prompt_token_ids"))
	}
	if changes && !rules.forcesOut(name) {
		return before
	}
	switch at := rules.positionOf(name, e.endpoint); {
	case at != answerFormat && at != nestedFormat:
		return at
	case at == nestedFormat && value[0] != tagObject, e.templateOf(model).rendersFormats: // SGLang's /generate has its prompt in text
		return before
	case at == answerFormat:
		return behind
	}
	return nestedFormat
}

// writePrompt writes the prompt, and reports to a Marker where its messages end. The tools, if any,
// are inserted at offset at.
func (e *Encoder) writePrompt(out *paddingWriter, prompt, tools []byte, at int) {
	out.write(prompt[:at])
	out.write(tools)
	ends := e.ends.ordered[:0]
	for i := max(e.ends.count-maxEnds, 0); i < e.ends.count; i++ {
		ends = append(ends, e.ends.last[i%maxEnds]-at)
	}
	out.writeMarked(prompt[at:], ends)
}

// paddingWriter counts the bytes that it writes, and stops at the first error. It also pads each of
// the first maxExpanded media digests by the tokens that are assumed for its kind, so that the
// CBR's length stays a measure of the prompt's.
type paddingWriter struct {
	w        io.Writer
	bytes    int64
	err      error
	media    bool // the output may contain media digests
	expanded int  // digests padded so far
}

func (c *paddingWriter) write(p []byte) {
	for c.media && c.expanded < maxExpanded {
		at := bytes.IndexByte(p, tagDigest)
		if at < 0 {
			break
		}
		end := at + digestSize - 1
		c.writePlain(p[:end])
		for rest := mediaKind(p[at+1]).tokens() * bytesPerToken; rest > 0; rest -= len(padding) {
			c.writePlain(padding[:min(rest, len(padding))])
		}
		c.expanded++
		p = p[end:]
	}
	c.writePlain(p)
}

func (c *paddingWriter) writePlain(p []byte) {
	if c.err != nil || len(p) == 0 {
		return
	}
	n, err := c.w.Write(p)
	c.bytes, c.err = c.bytes+int64(n), err
}

// writeMarked writes p, and sets a mark at each of the ascending offsets if the writer takes marks.
func (c *paddingWriter) writeMarked(p []byte, ends []int) {
	if hasher, ok := c.w.(*chain.Hasher); ok && !c.media && c.err == nil {
		hasher.WriteMarked(p, ends)
		c.bytes += int64(len(p))
		return
	}
	written := 0
	if marker, ok := c.w.(Marker); ok {
		for _, end := range ends {
			c.write(p[written:end])
			written = end
			if c.err == nil {
				marker.Mark()
			}
		}
	}
	c.write(p[written:])
}
