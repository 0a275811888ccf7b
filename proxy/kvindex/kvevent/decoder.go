package kvevent

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"unsafe"

	"github.com/tinylib/msgp/msgp"

	"kvca/state/kvindex"
)

// Decoder reads batches. The zero value is ready; it serves one goroutine.
type Decoder struct {
	batch Batch
	names names

	// Backing storage for the batch's events. When a slice grows, earlier events keep pointing into
	// its old array.
	hashes []uint64
	tokens []uint32
	extras []uint64
	counts []int

	event  event
	number int // of the event that is being read, from 0
}

// minEventBytes is the size in bytes of the smallest event, an empty removal.
const minEventBytes = 15

// offsets are where an event's part of the decoder's slices begins.
type offsets struct{ hashes, tokens, extras, counts int }

// Decode reads one payload. The batch is valid until the next call. An error means
// that there is no batch, and so no event can be read.
func (d *Decoder) Decode(payload []byte) (*Batch, error) {
	d.reset()
	if len(payload) > MaxBatch {
		return nil, fmt.Errorf("decode event batch: %d bytes, want %d at most", len(payload), MaxBatch)
	}
	n, b, ok := arrayHead(payload)
	if !ok || n < 2 {
		return nil, errors.New("decode event batch: want an array [time, events, rank]; the publisher may not be an engine")
	}
	if d.batch.Time, b, ok = seconds(b); !ok {
		return nil, errors.New("decode event batch: the first element is not a time")
	}
	events, b, ok := arrayHead(b)
	if !ok {
		return nil, errors.New("decode event batch: the second element is not an array of events, or the message was truncated")
	}
	if b, ok = d.events(b, events); ok && n > 2 {
		d.rank(b)
	}
	return &d.batch, nil
}

func (d *Decoder) reset() {
	last := d.batch.Events
	clear(last) // of references to strings and to memory that was left behind
	d.batch = Batch{Events: reuse(last)}
	d.hashes, d.tokens = reuse(d.hashes), reuse(d.tokens)
	d.extras, d.counts = reuse(d.extras), reuse(d.counts)
}

// events reads n events. It returns false if the end of one could not be found.
func (d *Decoder) events(b []byte, n int) (rest []byte, ok bool) {
	d.batch.Events = slices.Grow(d.batch.Events, min(n, MaxEvents, len(b)/minEventBytes))
	for d.number = 0; d.number < n; d.number++ {
		if d.number == MaxEvents {
			d.countDamaged(n-d.number, "exceeds the limit on events in a batch")
			return b, false
		}
		if b, ok = d.decodeEvent(b); !ok {
			d.countDamaged(n-d.number, "has no end: the message was truncated, or is not MessagePack")
			return b, false
		}
	}
	return b, true
}

// decodeEvent reads one event and adds it to the batch. A broken event may leave unused entries in
// the slices.
func (d *Decoder) decodeEvent(b []byte) (rest []byte, ok bool) {
	before := offsets{len(d.hashes), len(d.tokens), len(d.extras), len(d.counts)}
	d.event = event{group: -1}
	rest, ok = d.read(b)
	if !ok {
		return b, false
	}
	outcome := d.event.outcome()
	if outcome == whole && !d.add(before) {
		outcome = broken
	}
	switch outcome {
	case broken:
		d.countDamaged(1, d.event.problem())
	case unknown:
		d.batch.Skipped++
	}
	return rest, true
}

func (d *Decoder) countDamaged(events int, problem string) {
	if d.batch.Damaged == 0 {
		d.batch.Problem = fmt.Sprintf("event %d of the batch %s", d.number, problem)
	}
	d.batch.Damaged += events
}

// rank reads the batch's third element. An invalid value is ignored.
func (d *Decoder) rank(b []byte) {
	if rank, _, ok := count(b, -1); ok && rank >= 0 {
		d.batch.Rank, d.batch.HasRank = rank, true
	}
}

// read reads an event in either form into d.event. It returns false if its end is not found.
func (d *Decoder) read(b []byte) (rest []byte, ok bool) {
	switch {
	case isMap(b):
		return d.readMap(b)
	case isArray(b):
		return d.readArray(b)
	}
	return skip(b)
}

func (d *Decoder) readMap(b []byte) (rest []byte, ok bool) {
	n, b, ok := mapHead(b)
	for ; n > 0 && ok; n-- {
		key, value, isText := text(b)
		f := fieldNone
		if isText {
			f = fieldOf(key)
		} else if value, ok = skip(b); !ok {
			return b, false
		}
		b, ok = d.field(f, value)
	}
	return b, ok
}

func (d *Decoder) readArray(b []byte) (rest []byte, ok bool) {
	n, b, ok := arrayHead(b)
	if !ok || n == 0 {
		return b, ok
	}
	if b, ok = d.field(fieldTag, b); !ok {
		return b, false
	}
	var fields []field
	if d.event.hasTag && !d.event.unknownTag {
		fields = positions[d.event.kind]
	}
	for i := 0; i < n-1 && ok; i++ {
		f := fieldNone
		if i < len(fields) {
			f = fields[i]
		}
		b, ok = d.field(f, b)
	}
	return b, ok
}

// field reads one field. A value that is not what it should be breaks the event and is skipped. It
// returns false if its end is not found.
func (d *Decoder) field(f field, b []byte) (rest []byte, ok bool) {
	if f != fieldNone {
		if rest, ok = d.value(f, b); ok {
			return rest, true
		}
		d.event.fail(f)
	}
	return skip(b)
}

// value reads the value of a field. It returns false if the value is invalid.
func (d *Decoder) value(f field, b []byte) (rest []byte, ok bool) {
	e := &d.event
	switch f {
	case fieldTokens:
		if e.tokens {
			return b, false
		}
		e.tokens = true
		d.tokens, rest, ok = appendTokens(d.tokens, b)
	case fieldHashes:
		if e.hashes {
			return b, false
		}
		e.hashes = true
		d.hashes, rest, ok = appendHashes(d.hashes, b)
	case fieldCounts:
		if e.counts {
			return b, false
		}
		e.counts = !isNil(b)
		d.counts, rest, ok = appendCounts(d.counts, b)
	case fieldParent:
		if e.hasParent = !isNil(b); !e.hasParent {
			return b[1:], true
		}
		e.parent, rest, ok = hash(b)
	case fieldBlockSize:
		e.blockSize, rest, ok = count(b, 0)
	case fieldGroup:
		e.group, rest, ok = count(b, -1)
	case fieldWindow:
		e.window, rest, ok = count(b, 0)
	case fieldLoRAID:
		e.loraID, rest, ok = count(b, 0)
	case fieldExtraKeys:
		rest, ok = d.keepExtraKeys(b)
	case fieldLoRA:
		if isMap(b) {
			return d.sglangMap(b)
		}
		rest, ok = d.string(&e.lora, b)
	case fieldSalt:
		rest, ok = d.string(&e.salt, b)
	case fieldRequestSalt:
		e.hasRequestSalt = true
		rest, ok = d.string(&e.requestSalt, b)
	case fieldOwnership:
		e.owned = !isNil(b)
		rest, ok = skip(b)
	default:
		rest, ok = d.enumValue(f, b)
	}
	return rest, ok
}

// enumValue reads the fields that are names of a closed set.
func (d *Decoder) enumValue(f field, b []byte) (rest []byte, ok bool) {
	e := &d.event
	s, rest, ok := text(b)
	if !ok {
		return b, false
	}
	switch f {
	case fieldTag:
		if e.hasTag || len(s) == 0 {
			return b, false
		}
		e.setTag(s)
	case fieldMedium:
		e.tier = d.names.tier(s)
	case fieldSpecKind:
		e.specKind = d.names.intern(s)
	case fieldLocality:
		e.remote = len(s) > 0 && string(s) != "LOCAL"
	}
	return rest, true
}

func (d *Decoder) string(into *string, b []byte) (rest []byte, ok bool) {
	s, rest, ok := text(b)
	if ok {
		*into = d.names.intern(s)
	}
	return rest, ok
}

// sglangMap reads the map that SGLang sends in place of the adapter's name.
func (d *Decoder) sglangMap(b []byte) (rest []byte, ok bool) {
	n, b, ok := mapHead(b)
	for ; n > 0 && ok; n-- {
		var key []byte
		if key, b, ok = text(b); !ok {
			return b, false
		}
		switch string(key) {
		case "cache_salt":
			b, ok = d.string(&d.event.salt, b)
		case "lora_name":
			b, ok = d.string(&d.event.lora, b)
		default:
			b, ok = skip(b)
		}
	}
	return b, ok
}

// keepExtraKeys leaves extra keys for when the rest of the event is known.
func (d *Decoder) keepExtraKeys(b []byte) (rest []byte, ok bool) {
	if !isNil(b) && !isArray(b) {
		return b, false
	}
	rest, ok = skip(b)
	if ok && !isNil(b) {
		d.event.extraKeys = b[:len(b)-len(rest)]
	}
	return rest, ok
}

// Identifiers under which extras that are not media are mixed into a digest.
const (
	embedsID  = "\x00prompt_embeds"
	unknownID = "\x00unknown"
)

// add appends the decoded event to the batch. It returns false if its fields are inconsistent.
func (d *Decoder) add(from offsets) bool {
	e := &d.event
	hashes := d.hashes[from.hashes:len(d.hashes):len(d.hashes)]
	out := Event{Kind: e.kind, Tier: e.tier, Group: e.group, SpecKind: e.specKind, Window: e.window, Remote: e.remote}
	switch e.kind {
	case Removed:
		out.Hashes = hashes
		if e.counts {
			out.Counts = d.counts[from.counts:len(d.counts):len(d.counts)]
			if len(out.Counts) != len(hashes) {
				e.fail(fieldCounts)
				return false
			}
		}
	case Stored:
		if !d.readExtraKeys(len(hashes)) {
			e.fail(fieldExtraKeys)
			return false
		}
		if e.lora == "" && e.loraID != 0 {
			e.lora = d.adapterName(e.loraID)
		}
		out.Stored = kvindex.Stored{
			Hashes: hashes, Parent: e.parent, HasParent: e.hasParent, BlockSize: e.blockSize, Tier: e.tier, LoRA: e.lora,
		}
		if len(d.tokens) > from.tokens {
			out.Stored.Tokens = d.tokens[from.tokens:len(d.tokens):len(d.tokens)]
		}
		if len(d.extras) > from.extras {
			out.Stored.Extras = d.extras[from.extras:len(d.extras):len(d.extras)]
		}
		if e.hasRequestSalt {
			e.salt = e.requestSalt
		}
		if !e.hasParent {
			out.Stored.Salt = e.salt
		}
	}
	d.batch.Events = append(d.batch.Events, out)
	return true
}

// readExtraKeys computes one digest per block from the event's extra keys, if it has any. Surplus
// keys are skipped.
func (d *Decoder) readExtraKeys(blocks int) bool {
	n, b, ok := arrayHead(d.event.extraKeys)
	if d.event.extraKeys == nil || (ok && n == 0) {
		return true
	}
	if !ok || n < blocks {
		return false
	}
	from, any := len(d.extras), uint64(0)
	d.extras = slices.Grow(d.extras, blocks)
	for i := range blocks {
		var digest uint64
		if digest, b, ok = d.blockExtras(b, i == 0); !ok {
			return false
		}
		d.extras = append(d.extras, digest)
		any |= digest
	}
	if any == 0 {
		d.extras = d.extras[:from]
	}
	return true
}

// blockExtras makes the digest of one block's extra keys, and takes the adapter
// and the salt from the keys of an event's first block.
func (d *Decoder) blockExtras(b []byte, first bool) (digest uint64, rest []byte, ok bool) {
	if isNil(b) {
		return 0, b[1:], true
	}
	if !isArray(b) {
		return 0, b, false
	}
	n, b, ok := arrayHead(b)
	// A string is held back until the next one comes: the last may be the salt.
	var held []byte
	for i := 0; i < n && ok; i++ {
		if msgp.NextType(b) != msgp.StrType {
			digest, b, ok = mixKey(digest, b)
			continue
		}
		var s []byte
		if s, b, ok = text(b); !ok || (i == 0 && d.isAdapter(s, first)) {
			continue
		}
		digest, held = mixBare(digest, held), s
	}
	if first && !d.event.hasParent && len(held) > 0 {
		d.event.salt = d.names.intern(held)
		held = nil
	}
	return mixBare(digest, held), b, ok
}

// isAdapter reports whether the first of a block's extra keys is the adapter's name. If the event
// has only the adapter's number, that key is taken as its name.
func (d *Decoder) isAdapter(s []byte, first bool) bool {
	e := &d.event
	if first && e.lora == "" && e.loraID != 0 {
		e.lora = d.names.intern(s)
	}
	return e.lora != "" && e.lora == string(s)
}

// adapterName makes up a name for an adapter that is known only by the engine's number. No request
// names it, so its blocks are not mistaken for the base model's.
func (d *Decoder) adapterName(id int) string {
	var name [32]byte
	return d.names.intern(strconv.AppendInt(append(name[:0], "\x00lora_id "...), int64(id), 10))
}

// mixBare mixes a media item without an offset into a digest.
func mixBare(digest uint64, id []byte) uint64 {
	if len(id) == 0 {
		return digest
	}
	return mix(digest, id, 0)
}

// mixKey mixes an extra key that is not a string into a digest: [id, offset] of a media item, or
// the digest of prompt embeddings. A key of an unknown kind is mixed in as raw bytes, so it still
// distinguishes blocks.
func mixKey(digest uint64, b []byte) (_ uint64, rest []byte, ok bool) {
	if rest, ok = skip(b); !ok {
		return digest, b, false
	}
	if msgp.NextType(b) == msgp.BinType {
		embeds, rest, err := msgp.ReadBytesZC(b)
		return kvindex.MixExtra(digest, embedsID, int64(last8Bytes(embeds))), rest, err == nil
	}
	if n, member, isList := arrayHead(b); isList && n >= 2 && msgp.NextType(member) == msgp.StrType {
		if id, at, isText := text(member); isText {
			if offset, _, _, isNumber := number(at); isNumber {
				return mix(digest, id, int64(offset)), rest, true
			}
		}
	}
	return kvindex.MixExtra(mix(digest, b[:len(b)-len(rest)], 0), unknownID, 0), rest, true
}

// mix is kvindex.MixExtra of an identifier that lies in the payload. MixExtra
// keeps nothing of it, so it need not be copied.
func mix(digest uint64, id []byte, offset int64) uint64 {
	return kvindex.MixExtra(digest, unsafe.String(unsafe.SliceData(id), len(id)), offset)
}

// maxSpareElements is how many elements a scratch slice may always keep.
const maxSpareElements = 64 << 10

// reuse empties a scratch slice. A slice that is far larger than the last batch needed is released,
// since it has served a batch of unusual size.
func reuse[T any](s []T) []T {
	if cap(s) > maxSpareElements && len(s) < cap(s)/16 {
		return nil
	}
	return s[:0]
}

// Bounds of the table of strings.
const (
	maxNames     = 4096
	maxNameBytes = 256
	maxMediums   = 64
)

// names are the strings that events carry again and again: adapters, salts, kinds.
type names struct {
	known   map[string]string
	mediums map[string]kvindex.Tier
}

// intern is b as a string that may be kept. Long ones are copied each time.
func (n *names) intern(b []byte) string {
	if len(b) == 0 {
		return ""
	}
	if s, ok := n.known[string(b)]; ok {
		return s
	}
	s := string(b)
	if len(b) > maxNameBytes {
		return s
	}
	if n.known == nil || len(n.known) >= maxNames {
		n.known = make(map[string]string)
	}
	n.known[s] = s
	return s
}

// tier is the tier of an engine's medium.
func (n *names) tier(medium []byte) kvindex.Tier {
	if t, ok := n.mediums[string(medium)]; ok {
		return t
	}
	t, _ := kvindex.TierOf(string(medium))
	if n.mediums == nil {
		n.mediums = make(map[string]kvindex.Tier)
	}
	if len(n.mediums) < maxMediums && len(medium) <= maxNameBytes {
		n.mediums[string(medium)] = t
	}
	return t
}
