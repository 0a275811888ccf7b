package trafficquery

import "context"

// usageQuery asks what the tenants have used. An earlier version takes it as a query for no seconds.
const usageQuery = "\x00\x00usage"

// WithUsage has the Service answer its peers' AskUsage with a report of less than link.MaxFrame bytes. Call it before Register.
func (s *Service) WithUsage(report func() []byte) *Service {
	other := s.report
	s.report = func(query []byte) []byte {
		if string(query) == usageQuery {
			return report()
		}
		return other(query)
	}
	return s
}

// AskUsage is Query for what the peers' tenants have used. An earlier version answers with its traffic.
func (s *Service) AskUsage(ctx context.Context) map[string][]byte {
	return s.Query(ctx, []byte(usageQuery))
}
