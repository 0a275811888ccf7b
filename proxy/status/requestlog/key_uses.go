package requestlog

import (
	"maps"
	"slices"
	"time"

	"kvca/proxy/status/window"
)

// KeyUsesQuery asks a peer's Log.Report for its KeyUses.
const KeyUsesQuery = "key_uses"

// maxUsedKeys bounds the keys whose last use a log knows. A keys file has at most half as many, and
// a report stays within maxReportBytes.
const maxUsedKeys = 20_000

// lastUses maps each key's fingerprint to the time of its last request, in Unix nanoseconds.
type lastUses map[string]int64

// note forgets the 25 % of the keys that were used longest ago, once the map is full.
func (u lastUses) note(key string, at int64) {
	if key == "" || at <= u[key] {
		return
	}
	u[key] = at
	if len(u) > maxUsedKeys {
		oldest := slices.Sorted(maps.Values(u))[maxUsedKeys/4]
		maps.DeleteFunc(u, func(_ string, at int64) bool { return at <= oldest })
	}
}

// KeyUses say when each API key was last used. Their JSON form is a node's report to a peer.
type KeyUses struct {
	// Last has the time of each key's last request, by the key's fingerprint.
	Last map[string]time.Time `json:"last"`
	// KnownSince is when the youngest node started. An earlier use may have been forgotten.
	KnownSince time.Time `json:"known_since"`
	// MissingNodes have not reported their key uses.
	MissingNodes []string `json:"-"`
}

// KeyUses returns this node's key uses, including the requests that wait or run.
func (l *Log) KeyUses() *KeyUses {
	l.mu.Lock()
	last := maps.Clone(l.lastUses)
	l.mu.Unlock()
	l.eachUnfinished(func(e *entry) { last.note(e.key, e.began) })
	uses := &KeyUses{Last: make(map[string]time.Time, len(last)), KnownSince: l.started.UTC().Truncate(time.Second)}
	for key, at := range last {
		uses.Last[key] = time.Unix(0, at).UTC().Truncate(time.Second)
	}
	return uses
}

// AddPeers merges the peers' responses to KeyUsesQuery, by their names. A response is nil for a
// peer that did not reply.
func (u *KeyUses) AddPeers(reports map[string][]byte) {
	u.MissingNodes = window.Merge(reports, func(_ string, peer *KeyUses) bool {
		if peer.Last == nil {
			return false
		}
		u.KnownSince = later(u.KnownSince, peer.KnownSince)
		for key, at := range peer.Last {
			u.Last[key] = later(u.Last[key], at)
		}
		return true
	})
}

func later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}
