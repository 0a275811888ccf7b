package accesslog

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/dchest/siphash"
	"github.com/go-json-experiment/json/jsontext"

	"kvca/internal/printable"
	"kvca/proxy/status/observe"
)

// maxValue bounds untrusted values, in bytes. maxLine is enough for a whole escaped line.
const (
	maxValue = 256
	maxLine  = 10 << 10
)

// format appends the request's line. kept says why the request is logged: "error", "slow" or
// "sample".
func (l *Log) format(b []byte, r *observe.Record, kept string, seq int64) []byte {
	e := encoder{b: b, json: l.cfg.Format == JSON}
	e.open(r.Began)
	e.text("kept", kept)
	if l.cfg.Node != "" {
		e.text("node", l.cfg.Node)
		e.number("node_started", l.sequence.started)
		e.number("seq", seq)
	}
	if l.cfg.ClusterSize != nil {
		e.number("cluster_size", int64(l.cfg.ClusterSize()))
	}
	e.text("request_id", r.ID)
	e.text("trace_id", r.Trace)
	e.client("client", l.client, r)
	e.text("method", r.Method)
	e.text("endpoint", r.Endpoint)
	e.text("model", r.Model)
	e.text("alias", r.Alias)
	e.text("tenant", r.Tenant)
	e.text("key", r.Key)
	e.text("key_note", r.KeyNote)
	if l.cfg.User {
		e.text("user", r.User)
	}
	e.number("status", int64(r.Status))
	e.text("code", r.Code)
	e.text("end", r.End)
	e.outcome(r)
	if r.Decision != nil {
		e.decision(r)
	}
	return e.close()
}

func (e *encoder) outcome(r *observe.Record) {
	e.seconds("duration", r.Duration)
	e.seconds("first_byte", r.FirstByte)
	e.seconds("gateway", r.Gateway)
	e.seconds("queued", r.Queued)
	e.seconds("held", r.Held) // the wait for session admission
	e.seconds("prefill", r.Prefill)
	e.count("body_bytes", r.BodyBytes)
	e.count("attempts", int64(r.Attempts))
	e.known("prompt_tokens", r.PromptTokens)
	e.known("cached_tokens", r.CachedTokens)
	e.count("missed_tokens", r.Account.Missed())
	e.count("changed_tokens", r.Account.Changed)
	e.text("miss_cause", string(r.Account.Cause()))
	e.known("output_tokens", r.OutputTokens)
	e.seconds("audio_seconds", r.Audio)
	e.flag("prompt_estimated", r.PromptEstimated)
	e.flag("output_estimated", r.OutputEstimated)
	e.flag("streamed", r.Streamed)
}

func (e *encoder) decision(r *observe.Record) {
	d := r.Decision
	e.text("backend", d.Backend)
	e.text("prefill_backend", d.Prefill)
	e.text("split", r.Split) // the result of disaggregated prefill
	e.text("owner", d.Owner)
	e.text("phase", d.Phase)
	e.text("policy", d.Policy)
	e.text("reason", string(d.Reason))
	e.number("chain_blocks", int64(d.ChainBlocks))
	e.number("matched_blocks", int64(d.MatchedBlocks))
	e.number("novel_blocks", int64(d.NovelBlocks))
	e.text("block_unit", d.BlockUnit)
	e.flag("degraded", d.Degraded)
	e.text("index", d.Index)
	e.text("fallback", d.Fallback)
	e.count("predicted_cached_tokens", int64(d.PredictedTokens))
}

// encoder appends fields of a flat object, as JSON or as key=value. slog's text handler would
// change the format: it writes short times as 5e-05.
type encoder struct {
	b    []byte
	json bool
}

// open begins the line with its time.
func (e *encoder) open(t time.Time) {
	layout := "time=2006-01-02T15:04:05.000Z"
	if e.json {
		layout = `{"time":"2006-01-02T15:04:05.000Z"`
	}
	e.b = t.UTC().AppendFormat(e.b, layout)
}

func (e *encoder) close() []byte {
	if e.json {
		e.b = append(e.b, '}')
	}
	return append(e.b, '\n')
}

// key begins a further field.
func (e *encoder) key(name string) {
	if e.json {
		e.b = append(append(append(e.b, ',', '"'), name...), '"', ':')
	} else {
		e.b = append(append(append(e.b, ' '), name...), '=')
	}
}

// text appends a string unless it is empty. Escaping keeps clients from forging lines.
func (e *encoder) text(name, v string) {
	if v == "" {
		return
	}
	e.key(name)
	v = truncate(v)
	switch {
	case e.json && plain(v):
		e.b = append(append(append(e.b, '"'), v...), '"')
	case e.json:
		start := len(e.b)
		e.b, _ = jsontext.AppendQuote(e.b, v) // v is valid UTF-8
		e.b = append(e.b[:start], printable.Line(string(e.b[start:]))...)
	case plain(v):
		e.b = append(e.b, v...)
	default:
		e.b = strconv.AppendQuote(e.b, v)
	}
}

// truncate shortens v to maxValue bytes of valid UTF-8.
func truncate(v string) string {
	if len(v) > maxValue {
		end := maxValue
		for end > 0 && !utf8.RuneStart(v[end]) {
			end--
		}
		v = v[:end]
	}
	if !utf8.ValidString(v) {
		return strings.ToValidUTF8(v, "\ufffd")
	}
	return v
}

// plain reports whether v needs no quotes.
func plain(v string) bool {
	for i := range len(v) {
		if c := v[i]; c <= ' ' || c >= 0x7f || c == '"' || c == '=' || c == '\\' {
			return false
		}
	}
	return true
}

func (e *encoder) client(name string, c *addressMask, r *observe.Record) {
	if c.how == ClientNone || !r.Client.IsValid() {
		return
	}
	if e.key(name); e.json {
		e.b = append(c.append(append(e.b, '"'), r.Client), '"')
	} else {
		e.b = c.append(e.b, r.Client)
	}
}

func (e *encoder) number(name string, v int64) {
	e.key(name)
	e.b = strconv.AppendInt(e.b, v, 10)
}

// count appends v unless it is 0.
func (e *encoder) count(name string, v int64) {
	if v != 0 {
		e.number(name, v)
	}
}

// known appends v unless it is negative, which means unknown.
func (e *encoder) known(name string, v int64) {
	if v >= 0 {
		e.number(name, v)
	}
}

// seconds appends d unless it is 0.
func (e *encoder) seconds(name string, d time.Duration) {
	if d <= 0 {
		return
	}
	e.key(name)
	e.b = strconv.AppendFloat(e.b, float64(d.Microseconds())/1e6, 'f', -1, 64)
}

func (e *encoder) flag(name string, v bool) {
	if v {
		e.key(name)
		e.b = append(e.b, "true"...)
	}
}

// addressMask formats client addresses as Config.Client says.
type addressMask struct {
	how    string
	k0, k1 uint64 // of the hashes
}

// newAddressMask derives a hash key that reveals nothing about other uses of secret. Without a
// secret the key is random, because unkeyed address hashes can be reversed by trying them all.
func newAddressMask(how string, secret []byte) *addressMask {
	if len(secret) == 0 {
		secret = make([]byte, 16)
		rand.Read(secret) // never fails
	}
	key := sha256.Sum256(append([]byte("kvca access log client\x00"), secret...))
	return &addressMask{how: how, k0: binary.LittleEndian.Uint64(key[:8]), k1: binary.LittleEndian.Uint64(key[8:16])}
}

// append appends a valid address, masked.
func (c *addressMask) append(b []byte, a netip.Addr) []byte {
	a = a.Unmap().WithZone("")
	switch c.how {
	case ClientFull:
		return a.AppendTo(b)
	case ClientNetwork:
		bits := 24
		if a.Is6() {
			bits = 48
		}
		return netip.PrefixFrom(a, bits).Masked().AppendTo(b)
	case ClientHash:
		bytes := a.As16()
		h := siphash.Hash(c.k0, c.k1, bytes[:])
		for shift := 60; shift >= 0; shift -= 4 {
			b = strconv.AppendUint(b, h>>shift&15, 16)
		}
	}
	return b
}
