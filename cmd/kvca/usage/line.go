package usage

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"regexp"
	"strconv"

	"kvca/internal/jsonwalk"
)

// line has the fields of one log line that a bill needs, without quotes and escapes. A missing
// field is nil.
type line struct {
	time, kept, requestID, status, end    []byte
	node, nodeStarted, seq, clusterSize   []byte
	tenant, model, key, keyNote, user     []byte
	duration, firstByte, gateway          []byte
	prompt, cached, output                []byte
	promptEstimated, outputEstimated      []byte
	predicted, matchedBlocks, chainBlocks []byte
	// level and msg belong to the node's own log.
	level, msg []byte
}

// field returns where the value of a field belongs, or nil.
func (l *line) field(name []byte) *[]byte {
	switch string(name) {
	case "time":
		return &l.time
	case "kept":
		return &l.kept
	case "request_id":
		return &l.requestID
	case "status":
		return &l.status
	case "end":
		return &l.end
	case "node":
		return &l.node
	case "node_started":
		return &l.nodeStarted
	case "seq":
		return &l.seq
	case "cluster_size":
		return &l.clusterSize
	case "tenant":
		return &l.tenant
	case "model":
		return &l.model
	case "key":
		return &l.key
	case "key_note":
		return &l.keyNote
	case "user":
		return &l.user
	case "duration":
		return &l.duration
	case "first_byte":
		return &l.firstByte
	case "gateway":
		return &l.gateway
	case "prompt_tokens":
		return &l.prompt
	case "cached_tokens":
		return &l.cached
	case "output_tokens":
		return &l.output
	case "prompt_estimated":
		return &l.promptEstimated
	case "output_estimated":
		return &l.outputEstimated
	case "predicted_cached_tokens":
		return &l.predicted
	case "matched_blocks":
		return &l.matchedBlocks
	case "chain_blocks":
		return &l.chainBlocks
	case "level":
		return &l.level
	case "msg":
		return &l.msg
	}
	return nil
}

// lineKind says what a line of a file is.
type lineKind uint8

const (
	blankLine   lineKind = iota
	accessLine           // a request
	ownLogLine           // a message of the node, which shares standard output with the access log
	tornLine             // the beginning of a line, without its end
	gluedLine            // a torn line, followed by a complete request
	wrappedLine          // a request inside of a collector's record
	foreignLine          // anything else
)

// syntax is one of the access log's two formats.
type syntax struct {
	// find returns where the first record in a text may begin, or -1.
	find func(text []byte) int
	// parse reports whether all of a text is one record.
	parse func(l *line, text []byte) bool
}

var syntaxes = [...]syntax{{findJSON, (*line).parseJSON}, {findText, (*line).parseText}}

// maxStarts bounds the positions in one line at which a record is tried, so that the time for a
// line stays linear.
const maxStarts = 16

// read sets the fields, and returns the line's kind. It ignores a prefix, such as kubectl logs
// --prefix writes. If a node was killed within a line, its next line follows without a line break,
// so read also tries the later positions at which a record may begin.
func (l *line) read(text []byte) lineKind {
	text = bytes.TrimSpace(text)
	for _, s := range syntaxes {
		rest := text
		for attempt := range maxStarts {
			start := s.find(rest)
			if start < 0 {
				break
			}
			*l = line{}
			if s.parse(l, rest[start:]) {
				return l.kindOfRecord(text, attempt > 0)
			}
			rest = rest[start+1:]
		}
	}
	return kindOfUnreadable(text)
}

// keptField matches the field that each line of the access log has, however a collector has escaped
// it. The group has the quotes after its name.
var keptField = regexp.MustCompile(`\bkept([\\"]*)\s*[:=]\s*[\\"]*(?:sample|error|slow)`)

func (l *line) kindOfRecord(text []byte, isBehindTornLine bool) lineKind {
	switch {
	case l.kept != nil && isBehindTornLine:
		return gluedLine
	case l.kept != nil:
		return accessLine
	case isBehindTornLine:
		return tornLine
	case l.level != nil && l.msg != nil && !keptField.Match(l.msg):
		return ownLogLine
	case keptField.Match(text):
		return wrappedLine
	}
	return foreignLine
}

func kindOfUnreadable(text []byte) lineKind {
	switch kept := keptField.FindSubmatch(text); {
	case len(text) == 0:
		return blankLine
	case kept != nil && len(kept[1]) > len(`"`):
		return wrappedLine
	case findJSON(text) == 0 || findText(text) == 0:
		return tornLine
	}
	return foreignLine
}

func findJSON(text []byte) int {
	for at := 0; ; {
		found := bytes.IndexByte(text[at:], '{')
		if found < 0 {
			return -1
		}
		at += found + 1
		if _, next := nextByte(text, at); next == '"' {
			return at - 1
		}
	}
}

// parseJSON reads the top-level fields of an object. Of two fields with one name the first counts,
// since collectors append theirs.
//
// It takes over half of the time of BenchmarkLine. A jsonwalk.Walker needs three times as long for
// the same fields, and would double that time, so parseJSON uses only jsonwalk's helpers.
func (l *line) parseJSON(text []byte) bool {
	hasEscapes := bytes.IndexByte(text, '\\') >= 0
	at, next := 0, byte(',')
	for next == ',' {
		if at, next = nextByte(text, at+1); next != '"' {
			return false
		}
		end := stringEnd(text, at, hasEscapes)
		if end < 0 {
			return false
		}
		into := l.field(unescape(text[at+1:end-1], hasEscapes))
		if at, next = nextByte(text, end); next != ':' {
			return false
		}
		at, next = nextByte(text, at+1)
		quotes := 0
		switch next {
		case '"':
			end, quotes = stringEnd(text, at, hasEscapes), 1
		case '{', '[':
			end = at + jsonwalk.NestedEnd(text[at:])
		default:
			end = at + jsonwalk.LiteralEnd(text[at:])
		}
		if end <= at {
			return false
		}
		if into != nil && *into == nil && string(text[at:end]) != "null" {
			*into = unescape(text[at+quotes:end-quotes], hasEscapes)
		}
		at, next = nextByte(text, end)
	}
	return next == '}' && at == len(text)-1
}

func unescape(content []byte, hasEscapes bool) []byte {
	if hasEscapes {
		return jsonwalk.Unescape(content)
	}
	return content
}

// nextByte skips the spaces from an index on. The byte is 0 at the end of the text.
func nextByte(text []byte, from int) (at int, c byte) {
	for at = from; at < len(text); at++ {
		if text[at] > ' ' {
			return at, text[at]
		}
	}
	return at, 0
}

// stringEnd returns the index after the string that begins at an index, or -1. Most strings are too
// short to repay a call of bytes.IndexByte, so it looks for the quote in eight bytes at a time.
func stringEnd(text []byte, at int, hasEscapes bool) int {
	const ones = 0x0101010101010101
	for at++; !hasEscapes && at+8 <= len(text); at += 8 {
		word := binary.LittleEndian.Uint64(text[at:]) ^ '"'*ones // a quote becomes a zero byte
		if zeros := (word - ones) &^ word & (0x80 * ones); zeros != 0 {
			return at + bits.TrailingZeros64(zeros)/8 + 1
		}
	}
	if end := jsonwalk.StringEnd(text[at:]); end >= 0 {
		return at + end + 1
	}
	return -1
}

func findText(text []byte) int { return bytes.Index(text, []byte("time=")) }

// parseText reads name=value pairs. A second time belongs to the next line, which follows a torn
// one.
func (l *line) parseText(text []byte) bool {
	for len(text) > 0 {
		end := wordEnd(text)
		if end == len(text) || text[end] != '=' {
			return false
		}
		into := l.field(text[:end])
		value, rest := cutTextValue(text[end+1:])
		if value == nil || len(rest) > 0 && rest[0] != ' ' || into == &l.time && l.time != nil {
			return false
		}
		if into != nil {
			*into = value
		}
		next, _ := nextByte(rest, 0)
		text = rest[next:]
	}
	return true
}

// cutTextValue returns the value with which a text begins, without its quotes and Go's escapes. The
// value is nil if it is malformed.
func cutTextValue(text []byte) (value, rest []byte) {
	if len(text) == 0 {
		return nil, nil
	}
	if text[0] != '"' {
		end := wordEnd(text)
		return text[:end], text[end:]
	}
	end := jsonwalk.StringEnd(text[1:]) + len(`""`)
	unquoted, err := strconv.Unquote(string(text[:end]))
	if err != nil {
		return nil, nil
	}
	return []byte(unquoted), text[end:]
}

func wordEnd(text []byte) int {
	for i, c := range text {
		if c == ' ' || c == '=' || c == '"' {
			return i
		}
	}
	return len(text)
}
