package trafficquery

import (
	"bytes"
	"context"
)

// engineStateQuery stands before the digest of what the asking node knows. An earlier version takes it as a query for
// no seconds.
const engineStateQuery = "\x00\x00state"

// WithEngineState has the Service answer its peers' AskEngineState with a report of less than link.MaxFrame bytes. Call
// it before Register.
func (s *Service) WithEngineState(report func(digest []byte) []byte) *Service {
	other := s.report
	s.report = func(query []byte) []byte {
		if digest, asked := bytes.CutPrefix(query, []byte(engineStateQuery)); asked {
			return report(digest)
		}
		return other(query)
	}
	return s
}

// AskEngineState is Query for the adapters and weights that commands have set. An earlier version answers with its traffic.
func (s *Service) AskEngineState(ctx context.Context, digest []byte) map[string][]byte {
	return s.Query(ctx, append([]byte(engineStateQuery), digest...))
}
