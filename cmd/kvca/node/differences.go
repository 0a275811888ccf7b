package node

import (
	"maps"
	"sync"
	"time"
)

// differenceGrace is how long nodes may differ without a finding. A reload takes up to 4 s, and its news 2 s more.
const differenceGrace = 10 * time.Second

// differences remembers since when each peer differs from this node in each part. It is safe for concurrent use.
type differences struct {
	mu      sync.Mutex
	since   map[peerPart]time.Time
	lasting map[string][]string
}

type peerPart struct{ peer, part string }

// update takes the parts in which each peer differs now.
func (d *differences) update(now time.Time, parts map[string][]string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := d.since
	d.since, d.lasting = make(map[peerPart]time.Time), make(map[string][]string)
	for peer, list := range parts {
		for _, part := range list {
			since, known := before[peerPart{peer, part}]
			if !known {
				since = now
			}
			d.since[peerPart{peer, part}] = since
			if now.Sub(since) >= differenceGrace {
				d.lasting[peer] = append(d.lasting[peer], part)
			}
		}
	}
}

// list returns the parts in which each peer has differed for differenceGrace or longer.
func (d *differences) list() map[string][]string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.lasting)
}
