package engine

import (
	"bytes"
	"encoding/binary"
	"encoding/json"

	"github.com/dchest/siphash"

	"kvca/state/ring"
)

// tokenBytes is how much text a token of the simulated tokenizer holds. English averages about that
// in real ones.
const tokenBytes = 4

// tokens are ids. The id of a piece of text is its bytes, little endian, padded with zeros, so that
// ids turn back into text.
type tokens []uint32

// appendText appends the tokens of a text. Each token has four bytes, except that the last one may
// be shorter.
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

// text reverses appendText, for IDs that came from text.
func (t tokens) text() string {
	out := make([]byte, 0, len(t)*tokenBytes)
	for _, id := range t {
		for ; id != 0; id >>= 8 {
			out = append(out, byte(id))
		}
	}
	return string(out)
}

// chain returns the hashes of a prompt's full blocks. Each hash covers its block and, through the
// previous hash, all earlier blocks. unit is the block size in tokens.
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

// digest returns a hash of all tokens, including those after the last full block.
func (t tokens) digest(root uint64, chain []uint64, unit int) uint64 {
	if len(chain) > 0 {
		root = chain[len(chain)-1]
	}
	for _, id := range t[len(chain)*unit:] {
		root = ring.Mix(root ^ uint64(id))
	}
	return ring.Mix(root ^ uint64(len(t)))
}

// root returns the initial hash of the chains for one model and cache salt.
func root(model, salt string) uint64 {
	return siphash.Hash(siphash.Hash(0, 1, []byte(model)), 2, []byte(salt))
}

// message is one turn of a conversation, in any of the APIs.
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

// render is the chat template. Each piece is tokenized separately, as special tokens enforce in
// real templates. So appending messages does not change earlier tokens, and a response that is sent
// back as an assistant message has the tokens with which it was generated.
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

// appendBody appends the tokens that the model itself generates in an assistant's turn. Tool call
// IDs are not included, because the server generates them.
func (m message) appendBody(t tokens) tokens {
	t = t.appendText(m.Content)
	for _, c := range m.Calls {
		t = t.appendText("<tool_call>" + c.Name + "\n" + c.Arguments + "</tool_call>")
	}
	return t
}

// preamble joins what precedes the messages in most templates; absent and null fields are skipped.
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
