package recording

import (
	"encoding/json"
	"fmt"
	"slices"
)

// recorded reads the files of kvca record.
type recorded struct {
	numbers map[uint64]int // of the lines, by request
	lost    int
}

func newRecorded() *recorded { return &recorded{numbers: make(map[uint64]int)} }

func (f *recorded) parse(line []byte, e *entry) (bool, error) {
	if err := json.Unmarshal(line, &e.Line); err != nil && e.Version <= Version {
		return false, fmt.Errorf("want a request as kvca record writes it: %w", err)
	}
	if err := e.check(); err != nil {
		return false, err
	}
	if other := f.numbers[e.ID]; other != 0 && e.ID != 0 {
		return false, fmt.Errorf("request %d is also in line %d: want one recording in a file, since each has its own ids and times", e.ID, other)
	}
	f.numbers[e.ID] = e.number
	f.lost += e.Lost
	e.HashIDs = nil
	e.millis = float64(e.Timestamp)
	return true, nil
}

func (f *recorded) finish(entries []*entry, r *Recording) error {
	var sizes []int
	for _, e := range entries {
		if e.Timestamp > maxSpanMillis {
			return fmt.Errorf("line %d: its time is years after that of line %d: want one start for all times", e.number, entries[0].number)
		}
		if e.Fleet == nil {
			continue
		}
		if sizes == nil {
			entries[0].Fleet = e.Fleet // a request that took long is written after later ones
		}
		r.Fleet = *e.Fleet
		sizes = append(sizes, r.Fleet.Engines)
	}
	if sizes == nil {
		return fmt.Errorf(`line %d: the first line of the model %.80q lacks "fleet": keep that line when you shorten a file`, entries[0].number, r.Model)
	}
	r.Format = "recording of kvca record"
	r.HasCachedTokens = true
	least, most := slices.Min(sizes), slices.Max(sizes)
	r.warn(least < most, "the fleet had between %d and %d engines during the recording, and %d at its end", least, most, r.Fleet.Engines)
	r.warn(f.lost > 0, "the recording lost %d requests, so the real load was higher", f.lost)
	r.warn(!r.Fleet.WithUnanswered, "this recording is from a version that left out refused requests: if there were any, the real load was higher")
	return nil
}
