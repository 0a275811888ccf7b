package cbr

import (
	"bytes"
	"slices"
)

// billingText is the encoded beginning of a text that starts with the billing header: a
// line that Claude Code puts before its system text. It differs from session to session,
// and vLLM drops it.
var billingText = []byte("\xFEx-anthropic-billing-header")

// system reads the system text of messages. Of its blocks, engines drop those that begin
// with the billing header; of a string they drop that line.
func (e *Encoder) system() bool {
	start, blocks := len(e.out), e.peek() == '['
	if !e.content() {
		return false
	}
	e.dropBillingHeader(start, blocks)
	return true
}

// dropBillingHeader removes the billing header from the last encoded content, which
// starts at an offset: whole texts that begin with it, or their first line. What stays is
// moved once, however many texts go.
func (e *Encoder) dropBillingHeader(start int, whole bool) {
	kept, from := start, start // out[start:kept] is done, what is before from is settled
	for at := start; ; {
		found := bytes.Index(e.out[at:], billingText)
		if found < 0 {
			break
		}
		at += found
		end := at + bytes.IndexByte(e.out[at:], tagEnd)
		if last := e.out[at-1]; last == tagArray || last == tagEnd { // else a member of something
			cut, next := at, end+1
			if line := bytes.IndexByte(e.out[at:end], '\n'); line >= 0 && !whole {
				cut, next = at+1, at+line+1
			}
			kept += copy(e.out[kept:], e.out[from:cut])
			from = next
		}
		at = end
	}
	if from > start {
		kept += copy(e.out[kept:], e.out[from:])
		e.out = e.out[:kept]
	}
}

// dropUnrendered removes from a sorted message, the last thing encoded, what engines do
// not render of it. Its members' offsets are wrong afterwards.
func (e *Encoder) dropUnrendered(f *schemaObject) {
	if f.shape == item && !e.needsID(f) {
		for _, m := range e.members[f.base:] {
			if string(e.keyOf(m)) == "id" {
				e.out = slices.Delete(e.out, int(m.key), int(m.end))
				break
			}
		}
	}
	if !e.systemText {
		return
	}
	for _, m := range e.members[f.base:] { // before an id, so it is where it was
		if string(e.keyOf(m)) == "content" {
			e.dropBillingHeader(int(m.value), false)
			return
		}
	}
}

// needsID reports whether an item is found by its own id: a reference, and a call or its
// output that no call_id names. All others have it for bookkeeping.
func (e *Encoder) needsID(f *schemaObject) bool {
	itemType := textOf(e.find(f, "type"))
	if string(itemType) == "item_reference" {
		return true
	}
	return itemType != nil && string(itemType) != "reasoning" && e.find(f, "call_id") == nil
}

// thinking reads the "thinking" member and drops budget_tokens and display, which are not rendered.
func (e *Encoder) thinking() bool {
	start := len(e.out)
	if !e.fixedValue() {
		return false
	}
	if e.out[start] != tagObject {
		return true
	}
	for at := start + 1; e.out[at] != tagEnd; {
		key := keyLen(e.out[at:])
		end := at + key + valueLen(e.out[at+key:])
		switch string(e.out[at : at+key]) {
		case "budget_tokens", "display":
			e.out = slices.Delete(e.out, at, end)
		default:
			at = end
		}
	}
	return true
}
