package finding

import (
	"slices"
	"testing"
	"time"

	"kvca/internal/logbuffer"
	"kvca/proxy/status/backendstats"
)

func TestFaultsOfAllNodesAreFoundOnce(t *testing.T) {
	at := time.Date(2027, 1, 31, 18, 0, 0, 0, time.UTC)
	shared := backendstats.CertificateFault{Flag: "--tls-cert", Time: at}
	stats := backendstats.NewTracker()
	stats.SetPeers(map[string][]byte{
		"b": stats.Report(nil, backendstats.Lag{}, backendstats.NodeFaults{
			Certificates: []backendstats.CertificateFault{shared, {Flag: "--cluster-cert", Time: at, IsExpired: true}, {Flag: "--admin-tls-cert", Time: at, IsEarly: true}},
			AccessLog:    logbuffer.Loss{Count: 2, Cause: "too slow"},
			Traces:       logbuffer.Loss{Count: 7, Cause: "refused\x1b[2J"},
		}),
		"earlier": []byte(`{"backends":{}}`),
	})
	own := backendstats.NodeFaults{
		Certificates: []backendstats.CertificateFault{shared}, AccessLog: logbuffer.Loss{Count: 40, Cause: "disk full"}, Log: logbuffer.Loss{Count: 3, Cause: "broken pipe"},
	}
	var got []string
	for _, f := range Diagnose(&Fleet{NodeFaults: stats.NodeFaults("a", own)}) {
		got = append(got, f.Kind+": "+f.Problem)
	}
	want := []string{
		"invalid_certificate: On b, the certificate of --cluster-cert, or one of its chain, expired at 2027-01-31T18:00:00Z.",
		"invalid_certificate: On b, the certificate of --admin-tls-cert, or one of its chain, becomes valid only at 2027-01-31T18:00:00Z.",
		"expiring_certificate: On a, b, the certificate of --tls-cert, or one of its chain, expires at 2027-01-31T18:00:00Z.",
		"lost_access_log: Lines of the access log are lost on a, b, 42 recently: disk full.",
		"lost_log: Lines of the log are lost on a, 3 recently: broken pipe.",
		"lost_traces: Spans are lost on b, 7 recently: refused [2J.",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}
