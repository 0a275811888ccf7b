package trafficquery

import (
	"bytes"
	"context"
)

const (
	// abortQuery stands before an abort. An earlier version takes it as a query for no seconds.
	abortQuery = "\x00\x00abort"
	// abortConfirmed is the report of a node that has taken an abort.
	abortConfirmed = "aborted"
)

// WithAborts has the Service pass its peers' aborts to handle, which reports whether it has taken one. Call
// it before Register.
func (s *Service) WithAborts(handle func(abort []byte) bool) *Service {
	other := s.report
	s.report = func(query []byte) []byte {
		abort, isAbort := bytes.CutPrefix(query, []byte(abortQuery))
		if isAbort && handle(abort) {
			return []byte(abortConfirmed)
		}
		return other(query)
	}
	return s
}

// Abort sends the peers an abort that is somewhat shorter than MaxQueryBytes, and returns the names of those
// that have not confirmed it within half a second. Earlier versions are among them.
func (s *Service) Abort(ctx context.Context, abort []byte) (silent []string) {
	for node, report := range s.Query(ctx, append([]byte(abortQuery), abort...)) {
		if string(report) != abortConfirmed {
			silent = append(silent, node)
		}
	}
	return silent
}
