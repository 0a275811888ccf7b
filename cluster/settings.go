package cluster

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/cluster/member"
	"kvca/state"
)

// This file finds the settings in which nodes differ, and picks the node whose value the others follow. A node sends its settings in its
// roster, the frame with its list of backends. It also gossips a digest of them, which reaches nodes without a link.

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

// SetMoreSettings sets further values that should be equal on all nodes. Unlike Config.Settings, each is compared only
// with peers that have one of its name, so that a new version may add some. It takes precedence over one of Config.Settings
// with its name, which can so keep the value that peers of release 0.12.0 expect. The caller must not change the map afterwards.
func (c *Cluster) SetMoreSettings(settings map[string]string) {
	c.facts.mu.Lock()
	changed := !maps.Equal(settings, c.facts.moreSettings)
	c.facts.moreSettings = settings
	c.facts.mu.Unlock()
	if changed {
		state.Wake(c.fleetChanged)
	}
}

// hiddenMark stands before the part of a value that status does not show.
const hiddenMark = "\x00"

// HiddenValue returns a value for SetMoreSettings whose digest only peers get. Status has the part that is shown, which may be "".
func HiddenValue(shown, digest string) string { return shown + hiddenMark + digest }

// localSettings returns this node's settings, which the caller must not change.
func (f *factStore) localSettings() (settings, more map[string]string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.settings, f.moreSettings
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

// difference is a setting that has another value at a peer.
type difference struct {
	name, here, there string
}

func (d difference) String() string {
	here, _, _ := strings.Cut(d.here, hiddenMark)
	there, _, _ := strings.Cut(d.there, hiddenMark)
	if here == there {
		return "other " + d.name
	}
	return fmt.Sprintf("%s %s, here %s", d.name, cmp.Or(there, "unset"), cmp.Or(here, "unset"))
}

// differences returns the settings in which a peer's last roster differs from this node.
func (f *factStore) differences(p *Peer) (list []difference) {
	local, more := f.localSettings()
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.settings) == 0 {
		return nil
	}
	names := maps.Clone(p.settings)
	maps.Copy(names, local)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if _, isInMore := more[name]; !isInMore && local[name] != p.settings[name] {
			list = append(list, difference{name, local[name], p.settings[name]})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(more)) {
		if there, reported := p.moreSettings[name]; reported && more[name] != there {
			list = append(list, difference{name: name, here: more[name], there: there})
		}
	}
	return list
}

// DifferingSettings returns, for each linked peer that has any, the names of the settings that differ from this node's.
func (c *Cluster) DifferingSettings() map[string][]string {
	names := make(map[string][]string)
	for _, p := range c.peers.all() {
		if p.connected() == nil {
			continue
		}
		for _, d := range c.facts.differences(p) {
			names[p.name] = append(names[p.name], d.name)
		}
	}
	return names
}

// AwaitsSettings is the name in SetMoreSettings that a node has while its value is not that of its cluster's settings, as before it has
// learned them. Its value is "".
const AwaitsSettings = "awaits settings"

// LeadingSetting returns the peer whose value of one of Config.Settings all nodes should use, and that value, which is "" if it is
// unset. peer is "" if this node leads. The node that has run longest leads, so that a newcomer changes nothing. A node with
// AwaitsSettings comes last.
func (c *Cluster) LeadingSetting(name string) (peer, value string) {
	leader := settingHolder{name: c.cfg.Node, boot: c.cfg.Boot}
	_, more := c.facts.localSettings()
	_, leader.awaits = more[AwaitsSettings]
	for _, p := range c.peers.all() {
		if other, isKnown := p.settingHolder(name); isKnown && other.leads(leader) {
			leader = other
			peer = other.name
		}
	}
	return peer, leader.value
}

// settingHolder is a node with its value of one setting.
type settingHolder struct {
	name, value string
	boot        uint64
	awaits      bool
}

func (h settingHolder) leads(other settingHolder) bool {
	if h.awaits != other.awaits {
		return other.awaits
	}
	return cmp.Or(cmp.Compare(h.boot, other.boot), strings.Compare(h.name, other.name)) < 0
}

// settingHolder is not known for a peer without a link, or before its settings have come.
func (p *Peer) settingHolder(name string) (h settingHolder, isKnown bool) {
	if p.connected() == nil {
		return h, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	h = settingHolder{name: p.name, boot: p.boot}
	h.value, isKnown = p.settings[name]
	_, h.awaits = p.moreSettings[AwaitsSettings]
	return h, isKnown || p.moreSettings != nil
}
