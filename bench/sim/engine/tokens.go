package engine

import (
	"bytes"
	"encoding/binary"
	"encoding/json"

	"github.com/dchest/siphash"

	"kvca/state/ring"
)

// tokenBytes is how much text a token of the simulated tokenizer holds. English averages about that in real ones.
const tokenBytes = 4

// tokens are ids. The id of a piece of text is its bytes, little endian, padded with zeros, so that ids turn back into text.
type tokens []uint32

// appendText adds the tokens of a text: four bytes each from its start, the last one as long as what is left.
func (t tokens) appendText(s string) tokens {
	for len(s) >= tokenBytes {
		t = append(t, uint32(s[0])|uint32(s[1])<<8|uint32(s[2])<<16|uint32(s[3])<<24)
		s = s[tokenBytes:]
	}
	if s == "" {
		return t
	}
	var last uint32
	for i := range len(s) {
		last |= uint32(s[i]) << (8 * i)
	}
	return append(t, last)
}

// text is the reverse, as far as the ids came from text.
func (t tokens) text() string {
	out := make([]byte, 0, len(t)*tokenBytes)
	for _, id := range t {
		for ; id != 0; id >>= 8 {
			out = append(out, byte(id))
		}
	}
	return string(out)
}

// chain names the full blocks of a prompt: each hash covers its block and, by the hash before it, all that precedes.
func (t tokens) chain(root uint64, unit int) []uint64 {
	hashes := make([]uint64, 0, len(t)/unit)
	buf := make([]byte, 4*unit)
	for ; len(t) >= unit; t = t[unit:] {
		for i, id := range t[:unit] {
			binary.LittleEndian.PutUint32(buf[4*i:], id)
		}
		root = siphash.Hash(root, uint64(unit), buf)
		hashes = append(hashes, root)
	}
	return hashes
}

// digest is a number that depends on every token.
func (t tokens) digest(root uint64, chain []uint64, unit int) uint64 {
	if len(chain) > 0 {
		root = chain[len(chain)-1]
	}
	for _, id := range t[len(chain)*unit:] {
		root = ring.Mix(root ^ uint64(id))
	}
	return ring.Mix(root ^ uint64(len(t)))
}

// root is where the chains of one model and one cache salt start.
func root(model, salt string) uint64 {
	return siphash.Hash(siphash.Hash(0, 1, []byte(model)), 2, []byte(salt))
}

// message is one turn of a conversation, whatever API it came by.
type message struct {
	Role    string
	Content string
	Calls   []toolCall
}

type toolCall struct {
	ID, Name, Arguments string
}

// conversation is what the chat template sees.
type conversation struct {
	preamble string // tools and template arguments
	messages []message
}

// render is the chat template. Each piece is tokenized by itself, as special tokens force it in real templates; so appending
// messages leaves the earlier tokens alone, and an answer that comes back as an assistant message has the tokens it was
// generated with.
func (c conversation) render(forAnswer bool) tokens {
	n := len(c.preamble)/tokenBytes + 16
	for _, m := range c.messages {
		n += len(m.Content)/tokenBytes + 16
	}
	t := make(tokens, 0, n)
	if c.preamble != "" {
		t = t.appendText(c.preamble).appendText("<|end|>\n")
	}
	for _, m := range c.messages {
		t = t.appendText("<|" + m.Role + "|>\n")
		t = m.appendBody(t).appendText("<|end|>\n")
	}
	if forAnswer {
		t = t.appendText("<|assistant|>\n")
	}
	return t
}

// appendBody adds what the model itself writes in an assistant's turn. Ids of calls are not part of it: the server invents them.
func (m message) appendBody(t tokens) tokens {
	t = t.appendText(m.Content)
	for _, c := range m.Calls {
		t = t.appendText("<tool_call>" + c.Name + "\n" + c.Arguments + "</tool_call>")
	}
	return t
}

// preamble joins what precedes the messages in most templates; absent and null members vanish.
func preamble(members ...json.RawMessage) string {
	var b bytes.Buffer
	for _, m := range members {
		if len(m) == 0 || string(m) == "null" {
			continue
		}
		b.WriteString("<|config|>")
		b.WriteString(compact(m))
	}
	return b.String()
}

func compact(m json.RawMessage) string {
	var b bytes.Buffer
	if json.Compact(&b, m) != nil {
		return string(m)
	}
	return b.String()
}
