package recording

import (
	"encoding/json"
	"fmt"
	"math"
)

// checkedIDs is how many of a file's first ids must not come again. Recordings that were joined repeat those.
const checkedIDs = 1 << 16

// recorded reads the files of kvca record.
type recorded struct {
	numbers map[uint64]int // of the lines, by request
	first   *entry
}

func newRecorded() *recorded { return &recorded{numbers: make(map[uint64]int)} }

// unread is a member whose value is passed over.
type unread struct{}

func (*unread) UnmarshalJSON([]byte) error { return nil }

func (f *recorded) parse(line []byte, e *entry) (bool, error) {
	members := struct {
		*Line
		HashIDs unread `json:"hash_ids"` // units has the same in finer steps
	}{Line: &e.Line}
	if err := json.Unmarshal(line, &members); err != nil && e.Version <= Version {
		return false, damaged(fmt.Errorf("want a request as kvca record writes it: %w", err))
	}
	if err := e.check(); err != nil {
		return false, err
	}
	e.millis = float64(e.Timestamp)
	if f.first == nil {
		f.first = e
	}
	if math.Abs(e.millis-f.first.millis) > maxSpanMillis {
		return false, fmt.Errorf("its time is years away from that of line %d: want one start for all times", f.first.number)
	}
	if other := f.numbers[e.ID]; other != 0 && other != e.number {
		return false, fmt.Errorf("request %d is also in line %d: want one recording in a file, since each has its own ids and times", e.ID, other)
	}
	if e.ID != 0 && len(f.numbers) < checkedIDs {
		f.numbers[e.ID] = e.number
	}
	return true, nil
}

func (f *recorded) finish(entries []*entry, r *Recording) error {
	if r.Fleet.Engines == 0 {
		return fmt.Errorf(`line %d: the first line of the model %.80q lacks "fleet": keep that line when you shorten a file`, entries[0].number, r.Model)
	}
	r.Format = "recording of kvca record"
	r.HasCachedTokens = true
	r.warn(!r.Fleet.WithUnanswered, "this recording is from a version that left out refused requests: if there were any, the real load was higher")
	return nil
}
