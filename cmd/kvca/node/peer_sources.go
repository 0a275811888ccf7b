package node

import (
	"slices"

	"kvca/proxy"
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
				c := fromPeer(&b)
				c.Instance = b.Instance
				source.Backends = append(source.Backends, c)
			}
		}
		list = append(list, source)
	}
	return list
}

// peerBackends lists the peers' backends, each with its configured models or else those of its source.
// complete is false while some peer has not sent its list.
func (p *peers) peerBackends() (list []proxy.PeerBackend, complete bool) {
	fleets, complete := p.PeerFleets()
	for _, fleet := range fleets {
		bySource := make(map[uint64][]string, len(fleet.Sources))
		for _, s := range fleet.Sources {
			bySource[s.Key] = s.Models
		}
		for _, b := range fleet.Backends {
			models := b.Models
			if len(models) == 0 {
				models = bySource[b.Source]
			}
			list = append(list, proxy.PeerBackend{Node: fleet.Node, ID: b.ID, URL: b.URL, Models: models})
		}
	}
	return list, complete
}
