package filewatch

import (
	"bytes"
	"context"
	"slices"
	"time"

	"kvca/internal/timing"
)

// lookEvery is the time between two looks at changed files.
const lookEvery = 50 * time.Millisecond

// maxVersions bounds the contents that ReadWhole keeps, each of up to the size limit.
const maxVersions = 8

// Version is what some files held at one time.
type Version struct {
	Stamp Stamp
	// Contents has one entry for each file. It is nil for one that can't be read or is too long, and [Read] then has the error.
	Contents [][]byte
}

// sighting is a content that ReadWhole has found.
type sighting struct {
	Version
	writes int           // how many stamps it has had
	rested time.Duration // the longest time for which one of those has lasted
}

// ReadWhole returns the contents of changed files of at most maxBytes each, once they have not been written for quiet, which is at most
// Interval. Of files that are written more often it returns the latest contents that a write has ended with, within two Intervals. ok is
// false if it can't tell any, or if ctx ends first. The caller then tries again later.
//
// That also works if a job rewrites the files so often that they never rest. Say a job copies a file of two lines every second, and
// pauses after the first. Looks at the file then find "a", "a b", "a", "a b". "a" is the beginning of another content, so it is half a
// file. "a b" is not, and two writes have ended with it, so it is whole.
func ReadWhole(ctx context.Context, quiet time.Duration, maxBytes int64, paths ...string) (whole Version, ok bool) {
	seen := addSighting(nil, readVersion(StampOf(paths...), maxBytes, paths)) // the latest last
	var rested time.Duration
	for waited := lookEvery; waited <= Interval || rested > 0; waited += lookEvery {
		if !timing.Sleep(ctx, lookEvery) {
			return whole, false
		}
		latest := &seen[len(seen)-1]
		if stamp := StampOf(paths...); !stamp.Equal(latest.Stamp) {
			seen = addSighting(seen, readVersion(stamp, maxBytes, paths))
			rested = 0
			continue
		}
		rested += lookEvery
		latest.rested = max(latest.rested, rested)
		if rested >= Interval || rested >= quiet && !isHalf(latest, seen) {
			return latest.Version, true
		}
	}
	for i, s := range slices.Backward(seen) {
		isReplaced := i < len(seen)-1 // the latest one may still grow
		if (s.writes > 1 || isReplaced && s.rested >= SettleTime) && !isHalf(&s, seen) {
			return s.Version, true
		}
	}
	return whole, false
}

func readVersion(stamp Stamp, maxBytes int64, paths []string) Version {
	v := Version{Stamp: stamp, Contents: make([][]byte, len(paths))}
	for i, path := range paths {
		if content, err := Read(path, maxBytes); err == nil {
			v.Contents[i] = content
		}
	}
	return v
}

// addSighting puts a version last. At the bound it drops the oldest.
func addSighting(seen []sighting, v Version) []sighting {
	next := sighting{Version: v, writes: 1}
	if i := slices.IndexFunc(seen, func(s sighting) bool { return slices.EqualFunc(s.Contents, v.Contents, bytes.Equal) }); i >= 0 {
		next.writes += seen[i].writes
		next.rested = seen[i].rested
		seen = slices.Delete(seen, i, i+1)
	}
	return append(seen[max(len(seen)+1-maxVersions, 0):], next)
}

// isHalf reports whether any file of a sighting is only the beginning of what it has held in another.
func isHalf(s *sighting, all []sighting) bool {
	for _, other := range all {
		for i, content := range s.Contents {
			if isCutShort(content, other.Contents[i]) {
				return true
			}
		}
	}
	return false
}

// isCutShort reports whether a content is only the beginning of another.
func isCutShort(content, whole []byte) bool {
	return len(content) < len(whole) && bytes.HasPrefix(whole, content)
}

// cutShortQuiet is how long a file must rest that has only lost its end. With a poll and SettleTime, a change then takes under 4 s.
const cutShortQuiet = 1500 * time.Millisecond

// ReadChanged is ReadWhole for one file that should be in force soon. It waits only SettleTime, unless the file looks like the first half
// of before, which is its last content.
func ReadChanged(ctx context.Context, path string, maxBytes int64, before []byte) (whole Version, ok bool) {
	whole, ok = ReadWhole(ctx, SettleTime, maxBytes, path)
	if ok && whole.Contents[0] != nil && isCutShort(whole.Contents[0], before) {
		return ReadWhole(ctx, cutShortQuiet, maxBytes, path)
	}
	return whole, ok
}
