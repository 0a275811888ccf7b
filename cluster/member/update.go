package member

import (
	"math"

	"github.com/vmihailenco/msgpack/v5/msgpcode"

	"kvca/cluster/wire"
)

// Update carries loads and locations to one member in one gossip packet, while the link (the direct
// connection) to it is down. It may be lost, doubled or reordered, and is not passed on.
//
// A location says that a backend holds a block of a prompt. A run is a path of such blocks after
// the block Parent, and its Step says whether they are announced, confirmed, retracted or learned
// from a response. In runs and loads, Key names the backend. A load is the bytes of prompt that are
// still to be computed (Novel), and the number of requests (Active).
type Update struct {
	From string // the sender's name
	Boot uint64 // as in the sender's Meta
	CBR  uint8  // the version of the canonical bytes that the hashes are of
	// Sequence grows with each update of a boot.
	Sequence uint64
	// Loads are the sender's own on some backends.
	Loads []wire.Figure
	// Runs travel without their Idle.
	Runs []wire.Run
}

// The loads and runs of an update may take UpdateBytes, counted by the other constants. That leaves
// room in a packet of 1,400 bytes for the longest names and for encryption.
const (
	UpdateBytes     = 1024
	UpdateLoadBytes = 28
	UpdateRunBytes  = 42
	UpdateHashBytes = 9
)

const updateFields, loadFields, runFields = 7, 3, 7

// isUpdate distinguishes updates from facts, the entries that are gossiped to every node. Both are
// arrays that start with a kind, and no fact has kind 0.
func isUpdate(b []byte) bool { return len(b) > 1 && msgpcode.IsFixedArray(b[0]) && b[1] == 0 }

func (u *Update) encode() []byte {
	loads := make([]any, len(u.Loads))
	for i, f := range u.Loads {
		loads[i] = []any{f.Key, max(f.Load.Novel, 0), max(f.Load.Active, 0)}
	}
	runs := make([]any, len(u.Runs))
	for i, r := range u.Runs {
		hashes := append([]uint64{}, r.Hashes...) // nil would not be an array
		runs[i] = []any{r.Key, r.Generation, r.Dropped, uint64(r.Step), r.Announcement, r.Parent, hashes}
	}
	return appendMsgpack(nil, []any{0, u.From, u.Boot, u.CBR, u.Sequence, loads, runs})
}

func parseUpdate(b []byte) (u Update, err error) {
	d := newDecoder(b)
	more := d.beginRecord(updateFields)
	d.readUint() // the kind
	u.From = d.readString()
	u.Boot = d.readUint()
	u.CBR = uint8(d.readUint())
	u.Sequence = d.readUint()
	for n := d.readArrayLen(); n > 0 && d.err == nil; n-- {
		u.Loads = append(u.Loads, d.readLoad())
	}
	for n := d.readArrayLen(); n > 0 && d.err == nil; n-- {
		u.Runs = append(u.Runs, d.readRun())
	}
	d.skipScalars(more)
	return u, d.finish()
}

func (d *decoder) readLoad() (f wire.Figure) {
	more := d.beginRecord(loadFields)
	f.Key = d.readUint()
	f.Load.Novel = int64(min(d.readUint(), math.MaxInt64))
	f.Load.Active = int64(min(d.readUint(), math.MaxInt64))
	d.skipScalars(more)
	return f
}

func (d *decoder) readRun() (r wire.Run) {
	more := d.beginRecord(runFields)
	r.Key = d.readUint()
	r.Generation = d.readUint()
	r.Dropped = d.readBool()
	r.Step = wire.Step(min(d.readUint(), uint64(wire.Retracted)))
	r.Announcement = d.readUint()
	r.Parent = d.readUint()
	for range d.readArrayLen() {
		r.Hashes = append(r.Hashes, d.readUint())
	}
	d.skipScalars(more)
	return r
}
