package node

import (
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/discovery"
	"kvca/state"
)

// PeerSources returns what each peer has from the discovery source with this key.
func (p *peers) PeerSources(key uint64) []discovery.PeerSource {
	var list []discovery.PeerSource
	fleets, _ := p.PeerFleets()
	for _, fleet := range fleets {
		i := slices.IndexFunc(fleet.Sources, func(s state.SourceSummary) bool { return s.Key == key })
		if i < 0 {
			continue
		}
		source := discovery.PeerSource{SourceSummary: fleet.Sources[i], Node: fleet.Node}
		for _, b := range fleet.Backends {
			if b.Source == key {
				source.Backends = append(source.Backends, backend.Config{
					ID: b.ID, URL: b.URL, Zone: b.Zone, Role: b.Role, Instance: b.Instance, Draining: b.Health == healthDraining,
				})
			}
		}
		list = append(list, source)
	}
	return list
}
