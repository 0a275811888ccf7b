package statusview

import (
	"cmp"
	"fmt"

	"kvca/proxy"
)

// shares adds the tenants' settings, and what they hold of each model's engines. Under --max-active auto a slot means nothing
// to an operator, so all is in percent.
func (p *page) shares(s *proxy.Status) {
	if s.Queue.Shares == nil {
		return
	}
	p.table("TENANT\tROOM OF\tCLASS\tWEIGHT\tRESERVED\tHELD\tWAITING", rowsOf(*s.Queue.Shares, func(t *proxy.SlotShare) string {
		part := func(slots int) string {
			if s.Queue.Auto {
				return percent(new(float64(slots) / float64(max(t.Slots, 1))))
			}
			return fmt.Sprintf("%d of %d", slots, t.Slots)
		}
		return fmt.Sprintf("%s\t%s\t%d\t%g\t%s\t%s\t%d", cmp.Or(t.Tenant, "-"), sharedModel(t), t.Class, t.Weight,
			part(t.Reserved), part(t.Held), t.Waiting)
	}))
}

func sharedModel(t *proxy.SlotShare) string {
	if t.Group != "" {
		return t.Model + " (" + t.Group + ")"
	}
	return t.Model
}

// room adds what is booked on the backends under --max-active auto.
func (p *page) room(s *proxy.Status) {
	p.table("ROOM ON\tMEMORY\tPREFILL\tSLOTS", rowsOf(s.Backends, func(b *proxy.BackendStatus) string {
		if b.Room == nil {
			return ""
		}
		slots := unknown
		if b.Room.Slots > 0 {
			slots = fmt.Sprint(b.Room.Slots)
		}
		return fmt.Sprintf("%s\t%s\t%.1f s\t%s", b.ID, percent(b.Room.Memory), b.Room.PrefillSeconds, slots)
	}))
}
