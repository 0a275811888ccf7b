package statusview

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"kvca/proxy"
)

// usageTitles follow TENANT or MODEL. They leave 15 of 80 columns to the name.
const usageTitles = "\tREQUESTS\tFAILED\t429\tTOKENS\tCACHED\tTTFT P90\tWAITING\tSHARE"

// usage adds at most so many tenants and models. Releases up to 0.5.0 report none.
func (p *page) usage(u *proxy.UsageOverview, most int) {
	if u == nil {
		return
	}
	p.paragraph()
	p.text("Requests to all nodes: %d in the last minute, %d running, %d waiting.", u.Total.Requests, u.Total.Running, u.Total.Waiting)
	p.lackingNodes(u.Lacks)
	if u.HasTenants() {
		p.limitedTable("TENANT"+usageTitles, rowsOf(u.Tenants, usageRow), most, "tenants, less busy")
	}
	p.limitedTable("MODEL"+usageTitles, rowsOf(u.Models, usageRow), most, "models, less busy")
}

func usageRow(r *proxy.UsageRow) string {
	return strings.Join([]string{
		cmp.Or(r.Name, "(none)"), shortCount(r.Requests), shortCount(r.Failed), shortCount(r.Refused), shortCount(r.Tokens()),
		percent(r.CachedShare), milliseconds(r.FirstTokenP90), shortCount(r.Waiting), percent(r.Share),
	}, "\t")
}

func (p *page) lackingNodes(names []string) {
	if len(names) > 0 {
		p.text("This lacks the requests of %s: no answer, or an earlier version.", strings.Join(names, ", "))
	}
}

// shares adds at most so many tenants' slots beside what they are due.
func (p *page) shares(s *proxy.Status, most int) {
	if s.Queue.Shares == nil {
		return
	}
	if s.Queue.Auto {
		p.roomShares(*s.Queue.Shares, most)
		return
	}
	rows := rowsOf(*s.Queue.Shares, func(t *proxy.SlotShare) string {
		slots, of := float64(max(t.Slots, 1)), sharedModel(t)
		return fmt.Sprintf("%s\t%s\t%d\t%g\t%d\t%d of %d\t%d\t%.0f%%\t%.0f%%",
			cmp.Or(t.Tenant, "-"), of, t.Class, t.Weight, t.Reserved, t.Held, t.Slots, t.Waiting, 100*float64(t.Held)/slots, 100*t.Due/slots)
	})
	p.limitedTable("TENANT\tSLOTS OF\tCLASS\tWEIGHT\tRESERVED\tHELD\tWAITING\tNOW\tDUE", rows, most, "shares of slots")
}

// sessions adds how many sessions run and wait.
func (p *page) sessions(s *proxy.SessionsStatus) {
	if s.WaitS <= 0 {
		return
	}
	seconds := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	p.table("SESSIONS OF\tRUNNING\tWAITING\tLONGEST WAIT\tLIMIT\tRECOMPUTED", rowsOf(s.Models, func(m *proxy.ModelSessions) string {
		return fmt.Sprintf("%s\t%d\t%d\t%v\t%v\t%.0f%%",
			m.Model, m.Running, m.Waiting, seconds(m.LongestWaitS).Round(100*time.Millisecond), seconds(s.WaitS), 100*m.Recomputed)
	}))
}
