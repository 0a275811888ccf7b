package cluster

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"kvca/cluster/member"
	"kvca/state"
)

// SetSettings replaces Config.Settings, and tells the peers if they have changed. Changes are numbered from
// Config.Boot on, so the next run needs a Boot above those numbers, such as its start in nanoseconds.
func (c *Cluster) SetSettings(settings map[string]string) {
	if c.facts.replaceSettings(settings) {
		c.facts.publishSettings()
		state.Wake(c.fleetChanged) // the roster carries them
	}
}

func (f *factStore) replaceSettings(settings map[string]string) (changed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if maps.Equal(settings, f.settings) {
		return false
	}
	f.settings = maps.Clone(settings)
	f.changeCount++
	return true
}

// localSettings returns this node's settings, which the caller must not change.
func (f *factStore) localSettings() map[string]string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.settings
}

// publishSettings publishes a digest of this node's settings, so that even unlinked nodes notice a
// difference.
func (f *factStore) publishSettings() {
	f.mu.Lock()
	fact := member.Fact{Kind: member.Digest, Subject: f.cfg.Node, Version: f.cfg.Boot + f.changeCount, Value: digestOf(f.settings), Origin: f.cfg.Node}
	f.mu.Unlock()
	f.publish(fact)
}

// digestOf returns the same for the same settings.
func digestOf(settings map[string]string) uint64 {
	h := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		fmt.Fprintf(h, "%q=%q\n", name, settings[name])
	}
	return binary.LittleEndian.Uint64(h.Sum(nil))
}

// settingsDiffer reports whether a node's settings are known to be not as here.
func (f *factStore) settingsDiffer(node string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	digest, ok := f.digests[node]
	return ok && digest != digestOf(f.settings)
}

// otherSettings describes each setting in which a peer's last roster differs from this node.
func (c *Cluster) otherSettings(name string) (list []string) {
	p := c.peers.get(name)
	if p == nil {
		return nil
	}
	local := c.facts.localSettings()
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.settings) == 0 {
		return nil
	}
	flags := maps.Clone(p.settings)
	maps.Copy(flags, local)
	for _, flag := range slices.Sorted(maps.Keys(flags)) {
		if here, there := local[flag], p.settings[flag]; here != there {
			list = append(list, fmt.Sprintf("%s %s, here %s", flag, cmp.Or(there, "unset or not reported by its version"), cmp.Or(here, "unset")))
		}
	}
	return list
}
