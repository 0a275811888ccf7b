package wire

import (
	"encoding/binary"

	"kvca/state/quota"
)

// MaxQuotaKey is the maximum length of a quota key, in bytes.
const MaxQuotaKey = 512

// Bits of a QuotaGrant frame's flags.
const (
	quotaScarce = 1 << iota
	quotaRecall
	quotaDisputed
	quotaHasLeft
)

// QuotaAnswer is a QuotaGrant frame without its key.
type QuotaAnswer struct {
	quota.Grant
	// Recall marks an unsolicited frame that asks the holder to return unused permits.
	Recall bool
	// Disputed means that the sender does not consider itself the key's owner.
	Disputed bool
}

func appendLimit(b []byte, l *quota.Limit) []byte {
	b = appendF64(appendF64(b, l.Requests), l.Tokens)
	return appendDuration(appendAmount(b, int64(l.Concurrent)), l.Burst)
}

func (r *Reader) limit() quota.Limit {
	return quota.Limit{Requests: r.F64(), Tokens: r.F64(), Concurrent: r.slots(), Burst: r.duration()}
}

// permits reads a number of concurrent requests, capped at quota.MaxSlots.
func (r *Reader) slots() int { return int(min(r.Uvarint(), quota.MaxSlots)) }

func appendQuota(b []byte, a *quota.Amount) []byte {
	b = binary.AppendVarint(binary.AppendVarint(b, a.Requests), a.Tokens)
	return appendAmount(b, int64(a.Slots))
}

func (r *Reader) quota() quota.Amount {
	return quota.Amount{Requests: r.Varint(), Tokens: r.Varint(), Slots: r.slots()}
}

// QuotaKey reads the name of a key, which aliases the body.
func (r *Reader) QuotaKey() []byte {
	key := r.Bytes()
	if len(key) == 0 || len(key) > MaxQuotaKey {
		r.fail()
		return nil
	}
	return key
}

// AppendQuotaAsk appends a QuotaAsk frame.
func AppendQuotaAsk(b []byte, key string, a *quota.Ask) []byte {
	b = binary.AppendUvarint(AppendBytes(b, key), a.Seq)
	b = appendAmount(appendLimit(b, &a.Limit), int64(a.Held))
	return appendQuota(appendQuota(b, &a.Need), &a.Want)
}

// QuotaAsk reads a QuotaAsk frame behind its key.
func (r *Reader) QuotaAsk() quota.Ask {
	return quota.Ask{Seq: r.Uvarint(), Limit: r.limit(), Held: r.slots(), Need: r.quota(), Want: r.quota()}
}

// AppendQuotaGrant appends a QuotaGrant frame.
func AppendQuotaGrant(b []byte, key string, a *QuotaAnswer) []byte {
	flags := flag(a.Scarce, quotaScarce) | flag(a.Recall, quotaRecall) | flag(a.Disputed, quotaDisputed) | flag(a.Left.IsKnown, quotaHasLeft)
	b = append(binary.AppendUvarint(AppendBytes(b, key), a.Seq), flags, byte(a.Why))
	b = appendLimit(appendDuration(appendQuota(b, &a.Given), a.Retry), &a.Limit)
	if a.Left.IsKnown {
		b = appendQuota(b, &quota.Amount{Requests: a.Left.Requests, Tokens: a.Left.Tokens})
	}
	return b
}

// QuotaGrant reads a QuotaGrant frame behind its key.
func (r *Reader) QuotaGrant() (a QuotaAnswer) {
	a.Seq = r.Uvarint()
	flags := r.U8()
	a.Scarce, a.Recall, a.Disputed = flags&quotaScarce != 0, flags&quotaRecall != 0, flags&quotaDisputed != 0
	a.Why = quota.Why(min(r.U8(), byte(quota.Concurrency)))
	a.Given, a.Retry, a.Limit = r.quota(), r.longDuration(), r.limit()
	if flags&quotaHasLeft != 0 {
		left := r.quota()
		a.Left = quota.Levels{Requests: left.Requests, Tokens: left.Tokens, IsKnown: true}
	}
	return a
}

// AppendQuotaHeld appends the header of a QuotaHeld frame; reports fill the rest. sum identifies
// the sender's set of members. last marks the end of a complete report.
func AppendQuotaHeld(b []byte, sum uint64, last bool) []byte {
	return append(appendU64(b, sum), flag(last, LastPart))
}

// QuotaHeld reads a QuotaHeld frame up to its reports.
func (r *Reader) QuotaHeld() (sum uint64, last bool) { return r.U64(), r.U8()&LastPart != 0 }

// AppendQuotaReport appends the report on a key.
func AppendQuotaReport(b []byte, key string, t *quota.Report) []byte {
	b = append(binary.AppendUvarint(AppendBytes(b, key), t.Seq), flag(t.Applied, 1))
	return appendQuota(appendAmount(b, int64(t.Held)), &t.Back)
}

// QuotaReport reads a report behind its key.
func (r *Reader) QuotaReport() quota.Report {
	return quota.Report{Seq: r.Uvarint(), Applied: r.U8()&1 != 0, Held: r.slots(), Back: r.quota()}
}
