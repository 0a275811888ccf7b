package node

import (
	"crypto/x509"
	"fmt"
	"io"
	"os"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/logbuffer"
	"kvca/proxy/status/backendstats"
)

func TestCertificateExpiresSoonByItsOwnLifetime(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	lasting := func(age, left time.Duration) *x509.Certificate {
		return &x509.Certificate{NotBefore: now.Add(-age), NotAfter: now.Add(left)}
	}
	for name, c := range map[string]struct {
		chain []*x509.Certificate
		want  backendstats.CertificateFault
	}{
		"15 days of a year":  {chain: []*x509.Certificate{lasting(350*day, 15*day)}},
		"a third of a day":   {chain: []*x509.Certificate{lasting(16*time.Hour, 8*time.Hour)}},
		"13 days of a year":  {[]*x509.Certificate{lasting(352*day, 13*day)}, backendstats.CertificateFault{Time: now.Add(13 * day)}},
		"a sixth of a day":   {[]*x509.Certificate{lasting(20*time.Hour, 4*time.Hour)}, backendstats.CertificateFault{Time: now.Add(4 * time.Hour)}},
		"not valid yet":      {[]*x509.Certificate{lasting(-day, 90*day)}, backendstats.CertificateFault{Time: now.Add(day), IsEarly: true}},
		"the chain's end":    {[]*x509.Certificate{lasting(80*day, day), lasting(900*day, -day)}, backendstats.CertificateFault{Time: now.Add(-day), IsExpired: true}},
		"before the chain's": {[]*x509.Certificate{lasting(80*day, day), lasting(900*day, 2*day)}, backendstats.CertificateFault{Time: now.Add(day)}},
	} {
		if got, found := judgeChain(c.chain, now); got != c.want || found == c.want.Time.IsZero() {
			t.Errorf("%s: got %+v, %v", name, got, found)
		}
	}
}

func TestExpiredCertificateIsAFaultUntilItIsRenewed(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		cert, key, ca := simtest.CertificateFiles(f.T) // valid for an hour
		f.start(fmt.Sprintf("tls_cert: %s\ntls_key: %s\ncluster_cert: %[1]s\ncluster_key: %[2]s\ncluster_ca: %s", cert, key, ca))
		f.expectWords(f.finding("expiring_certificate"), "On a,", "!needs a restart")
		time.Sleep(time.Hour)
		s := f.statusOf(f.nodes[0])
		f.expectWords(fmt.Sprint(s.Findings), "--tls-cert", "--cluster-cert")
		f.expectWords(s.Summary.Text, "Fault: 2 findings: invalid_certificate")

		newCert, newKey, newCA := simtest.CertificateFiles(f.T)
		for from, to := range map[string]string{newCert: cert, newKey: key, newCA: ca} {
			f.must(os.Rename(from, to))
		}
		f.awaitFinding("invalid_certificate", false)
	})
}

func TestDroppedLogLinesAreAFindingAtPeersToo(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		reader, closed := io.Pipe()
		reader.Close()
		log := logbuffer.New(closed, 100)
		defer log.Close(time.Second)
		a := f.start("")
		f.start("")
		a.ReportLossesOf(log)
		io.WriteString(log, "one\ntwo\n")
		f.awaitFinding("lost_log", true)
		f.expectWords(f.finding("lost_log"), "on a, 2 recently", "closed pipe")
		f.expectWords(getAdmin(a.Node, "/metrics").Body.String(), `kvca_log_dropped_total{reason="write"} 2`)
		f.awaitFinding("lost_log", false)
	})
}
