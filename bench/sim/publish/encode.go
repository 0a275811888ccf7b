package publish

import (
	"github.com/tinylib/msgp/msgp"

	"kvca/proxy/kvindex/kvevent"
)

// Batch is the content of one message.
type Batch struct {
	Time    float64
	Rank    int // the data-parallel rank that publishes it
	HasRank bool
	Events  []Event
}

// Event is one change to an engine's cache, as the engine sees it.
type Event struct {
	Kind   kvevent.Kind
	Hashes []uint64
	// Parent and the following fields up to Media apply only to stored blocks.
	Parent    uint64
	HasParent bool
	Tokens    []uint32
	BlockSize int
	LoRA      string
	// Salt is encoded only if the blocks have no parent.
	Salt  string
	Media []Media
	// Medium is empty if the engine reports none.
	Medium string
	// Group is -1 where the engine has one group and does not number it.
	Group    int
	SpecKind string // the group's kind of attention, such as full_attention
	Window   int    // the group's sliding window in tokens, only in the map forms; 0 for none
	Remote   bool
	// Counts has the number of remaining copies of each removed hash, or is nil if they are not
	// reported.
	Counts []int
}

// Media is a multimodal input that overlaps a block.
type Media struct {
	// Block is the index of the block within the event.
	Block int
	ID    string
	// Offset is where the item begins, in tokens from the block's start. It is negative if the item
	// begins earlier.
	Offset int64
}

// Form is a wire format for events.
type Form struct {
	style style
	// stored is how many elements a stored event has, as an array.
	stored int
	// digests is whether hashes are written as digests of 32 bytes.
	digests bool
}

type style uint8

const (
	asMap style = iota
	asArray
	asSGLang
	asSGLangMap
)

// VLLM is the form of vLLM 0.24 and later: maps.
func VLLM() Form { return Form{style: asMap} }

// VLLMArray is the form of vLLM up to 0.23, whose stored events are arrays with the given number of
// elements: 6 up to 0.10.1, 7 up to 0.13, 8 up to 0.16, 9 up to 0.19, 10 up to 0.21, and 12 after
// that. Shorter forms omit the remaining fields.
func VLLMArray(elements int) Form { return Form{style: asArray, stored: max(6, min(elements, 12))} }

// SGLangMap is the form of SGLang 1.0.1: maps, signed hashes, the salt as a field.
func SGLangMap() Form { return Form{style: asSGLangMap, stored: 7} }

// SGLang is the form of earlier releases of SGLang: arrays, signed hashes, the salt in a map.
func SGLang() Form { return Form{style: asSGLang, stored: 7} }

// Digests returns the same form with hashes encoded as full digests, whose last 8 bytes are the
// hash.
func (f Form) Digests() Form {
	f.digests = true
	return f
}

// digestPad are the bytes of a digest before its hash.
const digestPad = 24

// AppendBatch appends a batch in the given form.
func AppendBatch(dst []byte, f Form, b *Batch) []byte {
	dst = msgp.AppendFloat64(msgp.AppendArrayHeader(dst, 3), b.Time)
	dst = msgp.AppendArrayHeader(dst, uint32(len(b.Events)))
	for i := range b.Events {
		switch f.style {
		case asMap:
			dst = f.appendMap(dst, &b.Events[i])
		case asSGLangMap:
			dst = f.appendSGLangMap(dst, &b.Events[i])
		default:
			dst = f.appendArray(dst, &b.Events[i])
		}
	}
	if !b.HasRank {
		return msgp.AppendNil(dst)
	}
	return msgp.AppendInt(dst, b.Rank)
}

// appendMap writes fields in the engine's order; those that have a default are left
// out where they equal it.
func (f Form) appendMap(dst []byte, e *Event) []byte {
	switch e.Kind {
	case kvevent.Removed:
		return f.appendRemovedMap(dst, e)
	case kvevent.Cleared:
		return appendPair(msgp.AppendMapHeader(dst, 1), "type", e.Kind.String())
	}
	extra := e.hasExtra()
	dst = msgp.AppendMapHeader(dst, 8+ones(extra, e.Group >= 0, e.SpecKind != "", e.Window > 0, e.Remote))
	dst = appendPair(dst, "type", e.Kind.String())
	dst = f.appendHashes(msgp.AppendString(dst, "block_hashes"), e.Hashes)
	dst = f.appendParent(msgp.AppendString(dst, "parent_block_hash"), e)
	dst = appendTokens(msgp.AppendString(dst, "token_ids"), e.Tokens)
	dst = msgp.AppendInt(msgp.AppendString(dst, "block_size"), e.BlockSize)
	dst = e.appendLoRAID(msgp.AppendString(dst, "lora_id"))
	dst = appendText(msgp.AppendString(dst, "medium"), e.Medium)
	dst = appendText(msgp.AppendString(dst, "lora_name"), e.LoRA)
	if extra {
		dst = e.appendExtraKeys(msgp.AppendString(dst, "extra_keys"))
	}
	dst = e.appendGroupPair(dst)
	if e.SpecKind != "" {
		dst = appendPair(dst, "kv_cache_spec_kind", e.SpecKind)
	}
	if e.Window > 0 {
		dst = msgp.AppendInt(msgp.AppendString(dst, "kv_cache_spec_sliding_window"), e.Window)
	}
	return e.appendLocalityPair(dst)
}

func (f Form) appendRemovedMap(dst []byte, e *Event) []byte {
	dst = msgp.AppendMapHeader(dst, 3+ones(e.Group >= 0, e.Remote, e.Counts != nil))
	dst = appendPair(dst, "type", e.Kind.String())
	dst = f.appendHashes(msgp.AppendString(dst, "block_hashes"), e.Hashes)
	dst = appendText(msgp.AppendString(dst, "medium"), e.Medium)
	dst = e.appendGroupPair(dst)
	dst = e.appendLocalityPair(dst)
	if e.Counts != nil {
		dst = msgp.AppendArrayHeader(msgp.AppendString(dst, "remaining_copy_counts"), uint32(len(e.Counts)))
		for _, n := range e.Counts {
			dst = msgp.AppendInt(dst, n)
		}
	}
	return dst
}

// appendSGLangMap writes the fields that SGLang has: no adapter, group or media.
func (f Form) appendSGLangMap(dst []byte, e *Event) []byte {
	if e.Kind != kvevent.Stored {
		return f.appendMap(dst, &Event{Kind: e.Kind, Hashes: e.Hashes, Medium: e.Medium, Group: -1})
	}
	dst = msgp.AppendMapHeader(dst, 7+ones(e.Salt != ""))
	dst = appendPair(dst, "type", e.Kind.String())
	dst = f.appendHashes(msgp.AppendString(dst, "block_hashes"), e.Hashes)
	dst = f.appendParent(msgp.AppendString(dst, "parent_block_hash"), e)
	dst = appendTokens(msgp.AppendString(dst, "token_ids"), e.Tokens)
	dst = msgp.AppendInt(msgp.AppendString(dst, "block_size"), e.BlockSize)
	dst = msgp.AppendNil(msgp.AppendString(dst, "lora_id"))
	dst = appendText(msgp.AppendString(dst, "medium"), e.Medium)
	if e.Salt != "" {
		dst = appendPair(dst, "cache_salt", e.Salt)
	}
	return dst
}

func (f Form) appendArray(dst []byte, e *Event) []byte {
	switch e.Kind {
	case kvevent.Cleared:
		return msgp.AppendString(msgp.AppendArrayHeader(dst, 1), e.Kind.String())
	case kvevent.Removed:
		return f.appendRemovedArray(dst, e)
	}
	n := f.stored
	salted := f.style == asSGLang && e.Salt != ""
	dst = msgp.AppendString(msgp.AppendArrayHeader(dst, uint32(n)+ones(salted)), e.Kind.String())
	dst = f.appendParent(f.appendHashes(dst, e.Hashes), e)
	dst = msgp.AppendInt(appendTokens(dst, e.Tokens), e.BlockSize)
	if f.style == asSGLang {
		dst = msgp.AppendNil(dst) // SGLang never reports an adapter
	} else {
		dst = e.appendLoRAID(dst)
	}
	if n > 6 {
		dst = appendText(dst, e.Medium)
	}
	if salted {
		dst = appendPair(msgp.AppendMapHeader(dst, 1), "cache_salt", e.Salt)
	}
	if n > 7 {
		dst = appendText(dst, e.LoRA)
	}
	if n > 8 {
		dst = e.appendExtraKeys(dst)
	}
	if n > 9 {
		dst = e.appendGroup(dst)
	}
	if n > 10 {
		dst = appendText(dst, e.SpecKind)
	}
	if n > 11 {
		dst = msgp.AppendNil(dst) // the sliding window
	}
	return dst
}

// appendRemovedArray writes as many elements as the release of the form does.
func (f Form) appendRemovedArray(dst []byte, e *Event) []byte {
	n := 2 + ones(f.stored > 6, f.stored > 9)
	dst = msgp.AppendString(msgp.AppendArrayHeader(dst, n), e.Kind.String())
	dst = f.appendHashes(dst, e.Hashes)
	if n > 2 {
		dst = appendText(dst, e.Medium)
	}
	if n > 3 {
		dst = e.appendGroup(dst)
	}
	return dst
}

func (f Form) appendHashes(dst []byte, hashes []uint64) []byte {
	dst = msgp.AppendArrayHeader(dst, uint32(len(hashes)))
	for _, h := range hashes {
		dst = f.appendHash(dst, h)
	}
	return dst
}

func (f Form) appendHash(dst []byte, h uint64) []byte {
	switch {
	case f.digests:
		var digest [digestPad + 8]byte
		for i := range digest {
			digest[i] = byte(h >> (8 * (7 - i%8))) // the last 8 bytes are the hash
		}
		return msgp.AppendBytes(dst, digest[:])
	case f.style == asSGLang, f.style == asSGLangMap:
		return msgp.AppendInt64(dst, int64(h))
	}
	return msgp.AppendUint64(dst, h)
}

func (f Form) appendParent(dst []byte, e *Event) []byte {
	if !e.HasParent {
		return msgp.AppendNil(dst)
	}
	return f.appendHash(dst, e.Parent)
}

func appendTokens(dst []byte, tokens []uint32) []byte {
	dst = msgp.AppendArrayHeader(dst, uint32(len(tokens)))
	for _, t := range tokens {
		dst = msgp.AppendUint32(dst, t)
	}
	return dst
}

// appendText writes an empty string as nil.
func appendText(dst []byte, s string) []byte {
	if s == "" {
		return msgp.AppendNil(dst)
	}
	return msgp.AppendString(dst, s)
}

func appendPair(dst []byte, key, value string) []byte {
	return msgp.AppendString(msgp.AppendString(dst, key), value)
}

// appendLoRAID writes the adapter's number, which means nothing outside the engine.
func (e *Event) appendLoRAID(dst []byte) []byte {
	if e.LoRA == "" {
		return msgp.AppendNil(dst)
	}
	return msgp.AppendInt(dst, 1)
}

func (e *Event) appendGroup(dst []byte) []byte {
	if e.Group < 0 {
		return msgp.AppendNil(dst)
	}
	return msgp.AppendInt(dst, e.Group)
}

func (e *Event) appendGroupPair(dst []byte) []byte {
	if e.Group < 0 {
		return dst
	}
	return e.appendGroup(msgp.AppendString(dst, "group_idx"))
}

func (e *Event) appendLocalityPair(dst []byte) []byte {
	if !e.Remote {
		return dst
	}
	return appendPair(dst, "locality", "REMOTE")
}

// hasExtra reports whether the event has a list of extra keys. Engines send one with any
// blocks, with nil for each block that has no such key.
func (e *Event) hasExtra() bool { return len(e.Hashes) > 0 }

// appendExtraKeys writes a list with an array for each block that has any: the
// adapter, the media, the salt.
func (e *Event) appendExtraKeys(dst []byte) []byte {
	dst = msgp.AppendArrayHeader(dst, uint32(len(e.Hashes)))
	for block := range e.Hashes {
		salted := block == 0 && !e.HasParent && e.Salt != ""
		n := ones(e.LoRA != "", salted)
		for _, m := range e.Media {
			n += ones(m.Block == block)
		}
		if n == 0 {
			dst = msgp.AppendNil(dst)
			continue
		}
		dst = msgp.AppendArrayHeader(dst, n)
		if e.LoRA != "" {
			dst = msgp.AppendString(dst, e.LoRA)
		}
		for _, m := range e.Media {
			if m.Block == block {
				dst = msgp.AppendInt64(msgp.AppendString(msgp.AppendArrayHeader(dst, 2), m.ID), m.Offset)
			}
		}
		if salted {
			dst = msgp.AppendString(dst, e.Salt)
		}
	}
	return dst
}

// ones counts its true arguments.
func ones(all ...bool) (n uint32) {
	for _, is := range all {
		if is {
			n++
		}
	}
	return n
}
