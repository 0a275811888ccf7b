package trafficquery

import (
	"bytes"
	"context"
)

// crashQuery stands before a report of engines that have failed under a request. Releases up to 0.7.0 take it as a query
// for no seconds.
const crashQuery = "\x00\x00crash"

// WithCrashReports has the Service pass the reports of its peers' ReportCrash to handle. Call it before Register.
func (s *Service) WithCrashReports(handle func(report []byte)) *Service {
	other := s.report
	s.report = func(query []byte) []byte {
		report, isCrash := bytes.CutPrefix(query, []byte(crashQuery))
		if !isCrash {
			return other(query)
		}
		handle(report)
		return nil
	}
	return s
}

// ReportCrash sends the peers a report that is somewhat shorter than MaxQueryBytes. It returns when they have it, or after
// half a second.
func (s *Service) ReportCrash(ctx context.Context, report []byte) {
	s.Query(ctx, append([]byte(crashQuery), report...))
}
