package benchmark

import (
	"fmt"
	"regexp"
)

// maxErrorKinds bounds errorCounts. Further kinds are not counted.
const maxErrorKinds = 64

// varyingParts are the ports, ids and counts in which errors of one kind differ.
var varyingParts = regexp.MustCompile(`\w*\d\w*`)

// errorCounts counts errors by their kind. The zero value is ready.
type errorCounts map[string]errorCount

type errorCount struct {
	example error
	n       int
}

func (c *errorCounts) add(err error, n int) {
	if *c == nil {
		*c = make(errorCounts)
	}
	kind := fmt.Sprint(statusOf(err), varyingParts.ReplaceAllString(err.Error(), ""))
	if before, known := (*c)[kind]; known || len(*c) < maxErrorKinds {
		(*c)[kind] = errorCount{err, before.n + n}
	}
}

// commonest returns the zero value without errors.
func (c errorCounts) commonest() (most errorCount) {
	for _, count := range c {
		if count.n > most.n {
			most = count
		}
	}
	return most
}
