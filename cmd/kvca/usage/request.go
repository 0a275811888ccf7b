package usage

import (
	"encoding/binary"
	"math"
	"strconv"
	"time"

	"github.com/zeebo/xxh3"

	"kvca/proxy/status/observe"
)

// request is what a line of the access log adds to a report. Its slices are valid until its worker
// takes the next chunk.
type request struct {
	millis int64 // when it arrived, in Unix milliseconds
	day    day
	// node is empty in the logs of 0.13.0 and older, and the three numbers are 0 there.
	node                          []byte
	nodeStarted, seq, clusterSize int64
	isInPeriod                    bool

	// row is the key of the request's row. It is nil if the request is not billed, and the fields
	// below are then unset.
	row         []byte
	note        []byte
	fingerprint xxh3.Uint128
	charge      charge
}

// charge is the usage of one request.
type charge struct {
	prompt, cached, output uint32
	estimated              estimates
	// detail is the length of the counts as they were written. A copy of a line that was cut short
	// has less detail than the whole line.
	detail uint8
}

// estimates says which counts of a charge are the gateway's estimates.
type estimates uint8

const (
	promptEstimated estimates = 1 << iota
	cachedEstimated
	outputEstimated
)

// day counts the days since 1970, in the report's time zone.
type day int32

const secondsPerDay = 24 * 60 * 60

func dayOf(t time.Time, zone *time.Location) day {
	_, offset := t.In(zone).Zone()
	return day((t.Unix() + int64(offset)) / secondsPerDay)
}

func (d day) start() time.Time { return time.Unix(int64(d)*secondsPerDay, 0).UTC() }

func (d day) String() string { return d.start().Format(time.DateOnly) }

const (
	// maxCount is more than any request's count of tokens. It keeps the sums and products from
	// overflowing.
	maxCount = 1e9 - 1
	// maxSeq bounds sequence numbers and start times. JSON tools keep integers up to it exact.
	maxSeq = 1 << 53
	// maxNameBytes bounds the names that a report keeps. A node writes shorter ones.
	maxNameBytes = 1 << 10
)

// decoder turns the lines of a chunk into requests. Each worker has its own.
type decoder struct {
	Options
	line line
	// isValid says whether all values of the line have been readable so far.
	isValid bool
	// keys has the row keys of the chunk's requests, and identity is scratch space.
	keys, identity []byte
	// date is lastDay as text.
	lastDay day
	date    []byte
}

// decode returns the request of d.line, and reports whether its values can be read.
func (d *decoder) decode() (r request, ok bool) {
	l := &d.line
	hasTokens := l.prompt != nil || l.output != nil
	var at time.Time
	d.isValid = at.UnmarshalText(l.time) == nil && at.Unix() >= 0 && (hasTokens || l.status != nil)
	r = request{
		millis: at.UnixMilli(), day: dayOf(at, d.Zone), isInPeriod: d.includes(at),
		node: d.name(l.node), nodeStarted: d.integer(l.nodeStarted, maxSeq), seq: d.integer(l.seq, maxSeq), clusterSize: d.integer(l.clusterSize, maxCount),
	}
	if hasTokens && r.isInPeriod {
		r.charge = d.charge()
		r.fingerprint = d.fingerprint(&r)
		r.row = d.rowKey(r.day)
		r.note = d.name(l.keyNote)
	}
	return r, d.isValid
}

// charge returns the line's usage. Engines report the cached tokens at the end of a response. If a
// response did not get there, the gateway's own expectation is used.
func (d *decoder) charge() charge {
	l := &d.line
	count := func(value []byte) int64 { return d.integer(value, maxCount) }
	prompt, cached := count(l.prompt), count(l.cached)
	var estimated estimates
	if string(l.promptEstimated) == "true" {
		estimated |= promptEstimated
	}
	if string(l.outputEstimated) == "true" {
		estimated |= outputEstimated
	}
	if l.cached == nil && (string(l.end) != observe.EndWhole || count(l.status) == observe.StatusClientGone) {
		cached = count(l.predicted)
		if l.predicted == nil {
			cached = observe.MatchedTokens(prompt, count(l.matchedBlocks), count(l.chainBlocks))
		}
		cached = min(cached, prompt)
		estimated |= cachedEstimated
	}
	detail := 0
	for _, value := range [...][]byte{l.prompt, l.cached, l.output, l.promptEstimated, l.outputEstimated, l.chainBlocks, l.matchedBlocks, l.predicted} {
		detail += len(value)
	}
	return charge{uint32(prompt), uint32(cached), uint32(count(l.output)), estimated, uint8(min(detail, math.MaxUint8))}
}

// fingerprint is the same for all copies of a request's line. The request ID is not enough, since a
// client may send one ID with all of its requests. The durations in microseconds distinguish those
// requests in logs without sequence numbers. A node writes all of these fields before the token
// counts, so a line that was cut short still has them.
func (d *decoder) fingerprint(r *request) xxh3.Uint128 {
	l, b := &d.line, d.identity[:0]
	millis := r.millis
	if r.seq > 0 { // a collector may have rounded the time, and a numbered line does not need it
		millis = 0
	}
	for _, n := range [...]int64{millis, r.nodeStarted, r.seq, d.micros(l.duration), d.micros(l.firstByte), d.micros(l.gateway)} {
		b = binary.LittleEndian.AppendUint64(b, uint64(n))
	}
	for _, name := range [...][]byte{l.requestID, l.tenant, l.key, l.model, l.user} {
		b = appendName(b, name)
	}
	d.identity = b
	return xxh3.Hash128(b)
}

// rowKey returns the values of the report's columns, and then the model if it has its own prices.
func (d *decoder) rowKey(on day) []byte {
	if d.date == nil || on != d.lastDay {
		d.lastDay = on
		d.date = []byte(on.String())
	}
	start := len(d.keys)
	for _, column := range d.By {
		switch column {
		case "day":
			d.keys = appendName(d.keys, d.date)
		case "month":
			d.keys = appendName(d.keys, d.date[:len("2006-01")])
		default:
			d.keys = appendName(d.keys, d.name(*d.line.field([]byte(column))))
		}
	}
	d.keys = appendName(d.keys, d.name(d.Prices.pricedAs(d.line.model)))
	return d.keys[start:]
}

// appendName appends a name after its length, so that no name can be mistaken for two.
func appendName(key, name []byte) []byte {
	return append(binary.LittleEndian.AppendUint16(key, uint16(len(name))), name...)
}

// splitNames returns the names that appendName has joined.
func splitNames(key string) (names []string) {
	for key != "" {
		end := 2 + int(binary.LittleEndian.Uint16([]byte(key[:2])))
		names = append(names, key[2:end])
		key = key[end:]
	}
	return names
}

func (d *decoder) name(value []byte) []byte {
	d.isValid = d.isValid && len(value) <= maxNameBytes
	return value
}

// number reads a number up to limit, which is 0 if it is missing. A collector may have respelled
// it, as 1.2e-05 or 100.0.
func (d *decoder) number(value []byte, limit float64) float64 {
	if value == nil {
		return 0
	}
	n, err := parseNumber(value)
	if err != nil || !(n >= 0 && n <= limit) {
		d.isValid = false
		return 0
	}
	return n
}

// parseNumber is strconv.ParseFloat with a shortcut for plain digits, since each line has about ten
// numbers.
func parseNumber(text []byte) (float64, error) {
	const exactDigits = 15 // a float64 holds them all
	digits, point := int64(0), -1
	for i, c := range text {
		switch {
		case '0' <= c && c <= '9' && i < exactDigits:
			digits = 10*digits + int64(c-'0')
		case c == '.' && point < 0 && i > 0:
			point = i
		default:
			return strconv.ParseFloat(string(text), 64)
		}
	}
	switch {
	case len(text) == 0:
		return 0, strconv.ErrSyntax
	case point < 0:
		return float64(digits), nil
	}
	return float64(digits) / math.Pow10(len(text)-1-point), nil
}

func (d *decoder) integer(value []byte, limit float64) int64 {
	n := d.number(value, limit)
	d.isValid = d.isValid && n == math.Trunc(n)
	return int64(n)
}

func (d *decoder) micros(seconds []byte) int64 {
	return int64(math.Round(d.number(seconds, maxCount) * 1e6))
}
