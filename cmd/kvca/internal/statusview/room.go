package statusview

import (
	"cmp"
	"fmt"

	"kvca/proxy"
)

// roomShares is shares under --max-active auto, where a slot means nothing to an operator.
func (p *page) roomShares(shares []proxy.SlotShare, most int) {
	rows := rowsOf(shares, func(t *proxy.SlotShare) string {
		onePercent := float64(max(t.Slots, 1)) / 100
		return fmt.Sprintf("%s\t%s\t%d\t%g\t%.0f%%\t%d\t%.0f%%\t%.0f%%", cmp.Or(t.Tenant, "-"), sharedModel(t), t.Class, t.Weight,
			float64(t.Reserved)/onePercent, t.Waiting, float64(t.Held)/onePercent, t.Due/onePercent)
	})
	p.limitedTable("TENANT\tROOM OF\tCLASS\tWEIGHT\tRESERVED\tWAITING\tNOW\tDUE", rows, most, "shares of room")
}

func sharedModel(t *proxy.SlotShare) string {
	if t.Group != "" {
		return t.Model + " (" + t.Group + ")"
	}
	return t.Model
}

// room adds what limits at most so many backends under --max-active auto.
func (p *page) room(s *proxy.Status, most int) {
	var rows []string
	for i := range s.Backends {
		r := s.Backends[i].Room
		if r == nil {
			continue
		}
		limit, slots := r.Limit, "-"
		if r.Full {
			limit += " (full)"
		}
		if r.Slots > 0 {
			slots = fmt.Sprint(r.Slots)
		}
		rows = append(rows, fmt.Sprintf("%s\t%s\t%s\t%.1f s\t%s", s.Backends[i].ID, limit, percent(r.Memory), r.PrefillSeconds, slots))
	}
	p.limitedTable("ROOM ON\tLIMITED BY\tMEMORY\tPREFILL\tSLOTS", rows, most, "backends")
}
