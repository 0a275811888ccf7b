package recording

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"kvca/bench/sim/trace"
	"kvca/state/ring"
)

// mooncake reads Mooncake's traces, and Bailian's, which have a "chat_id" and times in seconds. It
// implements format: parse is called for each line, and then finish with one model's entries in the
// order of time. The files don't say how many tokens a hash ID stands for, so parse narrows that
// down, and only finish can assign the unit IDs.
type mooncake struct {
	clock clock
	// One hash id stands for least to most tokens, as far as the lines so far show.
	least, most int
}

const (
	// systemTokens is the start of a prompt that may be common to all conversations. A request that
	// also shares the next tokens with an earlier one counts as a follow-up.
	systemTokens = 512
	// maxPlausibleRate is the request rate per second above which the time unit is suspect.
	maxPlausibleRate = 100
)

func newMooncake(o Options, bailian bool) *mooncake {
	f := &mooncake{clock: clock{given: o.TimeUnit, usual: time.Millisecond}, least: 1, most: maxTokens}
	if bailian {
		f.clock.usual = time.Second
	}
	if o.BlockTokens > 0 {
		f.least, f.most = o.BlockTokens, o.BlockTokens
	}
	return f
}

func (f *mooncake) parse(line []byte, e *entry) (keep bool, err error) {
	if err := f.readLine(line, e); err != nil {
		return false, damaged(err)
	}
	return true, f.narrowBlockSize(e)
}

func (f *mooncake) readLine(line []byte, e *entry) error {
	var members object
	if err := json.Unmarshal(line, &members); err != nil {
		return fmt.Errorf("want a JSON object: %w", err)
	}
	for _, name := range []string{"timestamp", "input_length", "output_length"} {
		if !members.has(name) {
			return fmt.Errorf("%s is missing: want timestamp, input_length, output_length and hash_ids, as in Mooncake's traces", name)
		}
	}
	var faults [4]error
	e.millis, faults[0] = f.clock.millis(members.text("timestamp"), e.number)
	e.Input, faults[1] = members.tokens("input_length")
	e.Output, faults[2] = members.tokens("output_length")
	if members.has("hash_ids") && json.Unmarshal(members["hash_ids"], &e.HashIDs) != nil {
		faults[3] = errors.New("hash_ids: want a list of whole numbers, 0 or more")
	}
	if err := errors.Join(faults[:]...); err != nil {
		return err
	}
	if e.Input == 0 {
		return errors.New("input_length is 0: want 1 or more")
	}
	e.Output = max(e.Output, 1)
	chainIDs(e.HashIDs)
	e.FollowUp = members.has("parent_chat_id") && members.text("parent_chat_id") != "-1"
	e.setLoggedID(members.text("chat_id", "request_id"))
	return nil
}

// narrowBlockSize narrows the range of block sizes to those that fit an entry's IDs. A partial last
// block may lack its ID.
func (f *mooncake) narrowBlockSize(e *entry) error {
	ids := len(e.HashIDs)
	if ids == 0 {
		return nil
	}
	least, most := max(f.least, e.Input/(ids+1)+1), f.most
	if ids > 1 {
		most = min(most, (e.Input-1)/(ids-1))
	}
	if least > most {
		size := fmt.Sprint(f.least)
		if f.least < f.most {
			size += fmt.Sprint(" to ", f.most)
		}
		return fmt.Errorf("hash_ids has %d ids for input_length %d: want one id for each %s tokens, as in the other lines", ids, e.Input, size)
	}
	f.least, f.most = least, most
	return nil
}

// blockTokens chooses among the sizes that fit all lines: Mooncake's own, the only one, or the only
// power of two.
func (f *mooncake) blockTokens() (int, error) {
	if f.least <= hashTokens && hashTokens <= f.most {
		return hashTokens, nil
	}
	if f.least == f.most {
		return f.least, nil
	}
	size := 1
	for size < f.least {
		size *= 2
	}
	if size > f.most || 2*size <= f.most {
		return 0, fmt.Errorf("one hash id may stand for %d to %d tokens: want --hash-id-tokens with the right number", f.least, f.most)
	}
	return size, nil
}

func (f *mooncake) finish(entries []*entry, r *Recording) error {
	size, err := f.blockTokens()
	if err != nil {
		return fmt.Errorf("line %d: %w", entries[0].number, err)
	}
	if err := f.checkUnit(entries, r); err != nil {
		return err
	}
	conversations, withoutIDs := make(map[uint64]bool), 0
	for _, e := range entries {
		if len(e.HashIDs) == 0 {
			withoutIDs++
			e.shareNothing()
			continue
		}
		chained := e.HashIDs
		if i := max((2*systemTokens-1)/size, 1); i < len(chained) {
			e.FollowUp = e.FollowUp || conversations[chained[i]]
			conversations[chained[i]] = true
		}
		e.nameUnits(chained, size)
	}
	r.Format = "Mooncake trace, " + f.clock.form
	if withoutIDs < len(entries) {
		r.Format += fmt.Sprintf(", %d tokens for each hash id", size)
	}
	r.warnOfNoPrefixes(withoutIDs)
	return nil
}

// checkUnit reports which time unit was assumed, since the file states none. It adds a caveat for a
// file without hash IDs, which may only borrow Mooncake's field names, and for an implausibly high
// request rate.
func (f *mooncake) checkUnit(entries []*entry, r *Recording) error {
	f.clock.checkGivenUnit(r)
	span := entries[len(entries)-1].millis - entries[0].millis
	if f.clock.given != 0 || f.clock.form != "times in ms" || span == 0 {
		return nil
	}
	rate := 1000 * float64(len(entries)-1) / span
	if f.clock.fraction != 0 && rate > maxPlausibleRate {
		return fmt.Errorf("line %d: the time has a fraction, so it may be in seconds; in ms the file has %.0f requests a second: want --time-unit s or --time-unit ms", f.clock.fraction, rate)
	}
	r.warn(true, "the times are taken as ms, so the traffic lasts %v: if they are seconds, say --time-unit s", Millis(span).Round(time.Second/10))
	r.caveat(rate > maxPlausibleRate || !slices.ContainsFunc(entries, func(e *entry) bool { return len(e.HashIDs) > 0 }), CaveatTimeUnit)
	return nil
}

// chainIDs turns each ID into a hash of its block and all earlier blocks, because in some files an
// ID identifies only the block itself.
func chainIDs(ids []uint64) {
	var name uint64
	for i, id := range ids {
		name = ring.Mix(name ^ ring.Mix(id+1))
		ids[i] = name
	}
}

// nameUnits gives each whole unit of the prompt an ID derived from the block in which it ends. A
// Run is a first ID and a count of units. Units beyond the last block get an ID from the line's
// number, so that no other request shares them.
func (e *entry) nameUnits(chained []uint64, blockTokens int) {
	e.PromptOnly = true
	e.HashIDs = nil
	for unit, units := 0, e.Input/trace.UnitTokens; unit < units; {
		block := ((unit+1)*trace.UnitTokens - 1) / blockTokens
		name := ring.Mix(uint64(e.number))
		if block < len(chained) {
			name = chained[block]
		}
		end := min((block+1)*blockTokens/trace.UnitTokens, units)
		e.Units = append(e.Units, Run{name, uint64(end - unit)})
		unit = end
	}
}
