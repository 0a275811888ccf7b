package recording

import (
	"errors"
	"fmt"
	"strings"
)

const (
	// maxDamagedShare is the part of a file's requests that may be damaged. More is no accident, and the rest
	// would not stand for the traffic.
	maxDamagedShare = 0.2
	// hopelessLines is after how many damaged lines a file without any request is given up.
	hopelessLines = 1000
)

const damagedReason = "skipped: damaged"

// damaged turns the error of one line into a reason to skip it, unless it holds for the whole file.
func damaged(err error) error {
	if _, skipped := errors.AsType[skipError](err); err == nil || skipped || errors.Is(err, errGroupedDigits) {
		return err
	}
	return skipError{reason: "damaged", cause: err, damaged: true}
}

// damage counts a file's damaged lines, and keeps the error of the first.
type damage struct {
	lines int
	first error
}

func (d *damage) add(number int, cause error) {
	d.lines++
	if d.first == nil {
		d.first = fmt.Errorf("line %d: %w", number, cause)
	}
}

// check returns an error if too many lines are damaged beside so many requests.
func (d *damage) check(requests int) error {
	switch {
	case d.lines == 1 && requests == 0:
		return d.first
	case d.lines > 1 && float64(d.lines) > maxDamagedShare*float64(d.lines+requests):
		return fmt.Errorf("%w; %d of %d lines can't be read", d.first, d.lines, d.lines+requests)
	}
	return nil
}

// explain adds the first line's error to the sentence that counts the damaged lines.
func (d *damage) explain(sentences []string) []string {
	for i, sentence := range sentences {
		if strings.HasSuffix(sentence, damagedReason) {
			sentences[i] += ", as " + strings.ReplaceAll(d.first.Error(), "\n", "; ")
		}
	}
	return sentences
}
