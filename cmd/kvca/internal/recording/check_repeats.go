package recording

import (
	"cmp"
	"hash/maphash"
	"slices"
)

const (
	// minOverlap is how many consecutive lines without ids must repeat earlier ones, to count as an overlap of files.
	minOverlap, minOverlapOfOneTime = 10, 100
	// maxShift is by how many lines one copy may be out of order.
	maxShift = 3
	// maxEqualShare is the part of the requests that may equal another without a warning.
	maxEqualShare = 0.02
)

var idSeed = maphash.MakeSeed()

// setLoggedID keeps the id that a log gives a request, if any.
func (e *entry) setLoggedID(id string) {
	if id != "" {
		e.loggedID = maphash.String(idSeed, id) | 1
	}
}

// fingerprint is what two lines of the same time share if they are one request. An id alone would not do, since a
// client may send the same one again.
type fingerprint struct {
	loggedID, prompt uint64
	input, output    int
	duration         float64
	group            string
}

func (e *entry) fingerprint() fingerprint {
	f := fingerprint{loggedID: e.loggedID, input: e.Input, output: e.Output, duration: e.Duration, group: e.group}
	hashes := e.HashIDs
	if e.prompt != nil {
		hashes = e.prompt.Chain
	}
	if len(hashes) > 0 {
		f.prompt = hashes[len(hashes)-1]
	}
	return f
}

// repeat is an entry that equals an earlier one, which is so many lines above it.
type repeat struct {
	*entry
	distance int
}

// findRepeats returns the entries that equal an earlier one, in the order of the file.
func findRepeats(entries []*entry) (repeats []repeat) {
	for tied := range ties(entries) {
		if len(tied) == 1 {
			continue
		}
		first := make(map[fingerprint]int, len(tied))
		for _, e := range tied {
			if number, seen := first[e.fingerprint()]; seen {
				repeats = append(repeats, repeat{e, e.number - number})
			} else {
				first[e.fingerprint()] = e.number
			}
		}
	}
	slices.SortFunc(repeats, func(a, b repeat) int { return cmp.Compare(a.number, b.number) })
	return repeats
}

// stretch returns how many of the first repeats lie equally far below their originals, and whether those are an
// overlap. A table of equal or periodic rows has such stretches too, but they are near, or short and of one time.
func stretch(repeats []repeat) (n int, overlap bool) {
	first := repeats[0]
	for n = 1; n < len(repeats); n++ {
		if shift := repeats[n].distance - repeats[n-1].distance; max(shift, -shift) > maxShift {
			break
		}
	}
	far := first.distance >= max(minOverlap, n/2)
	return n, far && (n >= minOverlapOfOneTime || n >= minOverlap && first.millis != repeats[n-1].millis)
}

// dropRepeats leaves out the lines that come twice where files overlap: those with the same id, and without ids
// whole stretches. Single equal lines may be requests of their own, so they stay.
func (r *Recording) dropRepeats(entries []*entry) []*entry {
	repeats := findRepeats(entries)
	dropped := make(map[*entry]bool)
	var said remarks
	for rest := repeats; len(rest) > 0; {
		n, overlap := stretch(rest)
		for _, e := range rest[:n] {
			if overlap || e.loggedID != 0 {
				dropped[e.entry] = true
				said.add("skipped: the same as an earlier line, as where files overlap", e.number)
			}
		}
		rest = rest[n:]
	}
	r.Warnings = append(r.Warnings, said.sentences()...)
	r.FileRequests -= len(dropped)
	equal := len(repeats) - len(dropped)
	many := equal >= minOverlap && float64(equal) > maxEqualShare*float64(len(entries))
	r.warn(many, "%d requests have the same time and lengths as another, and no id tells them apart: each is played, so remove them if files overlap", equal)
	r.caveat(many, CaveatEqualLines)
	return slices.DeleteFunc(entries, func(e *entry) bool { return dropped[e] })
}
