package fleetsync

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"kvca/cluster"
	"kvca/cluster/member"
	"kvca/state"
)

// KeysSetting is the name in Config.Settings that a node has while it checks API keys.
const KeysSetting = "keys-file"

// Settings finds the settings in which nodes differ, and picks the node whose value the others
// follow. They travel in the roster. A digest of them is also gossiped, and so reaches nodes
// without a link. It is safe for concurrent use.
type Settings struct {
	host    *cluster.Host
	peerOf  func(*cluster.Peer) *peerState
	changed chan struct{} // Service.changed

	mu           sync.Mutex
	digests      map[string]uint64 // by node
	settings     map[string]string // this node's; replaced, never changed
	moreSettings map[string]string // likewise; see SetMoreSettings
	changeCount  uint64            // of settings, since the start
}

// SetSettings replaces Config.Settings, and notifies the peers if they have changed. Changes are
// numbered from cluster.Config.Boot on, so the next run needs a Boot above those numbers, such as
// its start in nanoseconds.
func (s *Settings) SetSettings(settings map[string]string) {
	if s.replaceSettings(settings) {
		s.publish()
		state.Wake(s.changed) // the roster carries them
	}
}

func (s *Settings) replaceSettings(settings map[string]string) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if maps.Equal(settings, s.settings) {
		return false
	}
	s.settings = maps.Clone(settings)
	s.changeCount++
	return true
}

// SetMoreSettings sets further values that should be equal on all nodes. Unlike Config.Settings,
// each is compared only with peers that report a setting of the same name, so that a new version
// may add some. The caller must not change the map afterwards.
func (s *Settings) SetMoreSettings(settings map[string]string) {
	s.mu.Lock()
	changed := !maps.Equal(settings, s.moreSettings)
	s.moreSettings = settings
	s.mu.Unlock()
	if changed {
		state.Wake(s.changed)
	}
}

// hiddenMark stands before the part of a value that status does not show.
const hiddenMark = "\x00"

// HiddenValue returns a value for SetMoreSettings that must stay secret. Peers compare digest, and
// status displays only shown, which may be "".
func HiddenValue(shown, digest string) string { return shown + hiddenMark + digest }

// own returns this node's settings, which the caller must not change.
func (s *Settings) own() (settings, more map[string]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.settings, s.moreSettings
}

// publish publishes a digest of this node's settings, so that even unlinked nodes notice a
// difference.
func (s *Settings) publish() {
	s.mu.Lock()
	fact := member.Fact{Kind: member.Digest, Subject: s.host.Node, Version: s.host.Boot + s.changeCount, Value: digestOf(s.settings), Origin: s.host.Node}
	s.mu.Unlock()
	s.host.PublishFact(fact)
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
func (s *Settings) settingsDiffer(node string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	digest, ok := s.digests[node]
	return ok && digest != digestOf(s.settings)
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
func (s *Settings) differences(p *cluster.Peer) (list []difference) {
	local, more := s.own()
	r := s.peerOf(p).last.Load()
	if r == nil || len(r.Settings) == 0 {
		return nil
	}
	names := maps.Clone(r.Settings)
	maps.Copy(names, local)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if local[name] != r.Settings[name] {
			list = append(list, difference{name, local[name], r.Settings[name]})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(more)) {
		if there, reported := r.MoreSettings[name]; reported && more[name] != there {
			list = append(list, difference{name: name, here: more[name], there: there})
		}
	}
	return list
}

// DifferingSettings returns, for each linked peer that has any, the names of the settings that
// differ from this node's.
func (s *Settings) DifferingSettings() map[string][]string {
	names := make(map[string][]string)
	for _, p := range s.host.Peers() {
		if !p.Linked() {
			continue
		}
		for _, d := range s.differences(p) {
			names[p.Name()] = append(names[p.Name()], d.name)
		}
	}
	return names
}

// AwaitsSettings is a marker in SetMoreSettings, with the value "". A node sets it while it does
// not use the cluster's shared settings, for example because it has not learned them yet.
const AwaitsSettings = "awaits settings"

// LeadingSetting returns the peer whose value of one of Config.Settings all nodes should use, and
// that value, which is "" if it is unset. Both results are "" if this node leads. The node that has
// run longest leads, so that a newcomer changes nothing. A node with AwaitsSettings comes last.
func (s *Settings) LeadingSetting(name string) (peer, value string) {
	leader := settingHolder{name: s.host.Node, boot: s.host.Boot}
	_, more := s.own()
	_, leader.awaits = more[AwaitsSettings]
	for _, p := range s.host.Peers() {
		r := s.peerOf(p).last.Load()
		if r == nil || !p.Linked() {
			continue
		}
		value, isSet := r.Settings[name]
		other := settingHolder{name: p.Name(), value: value, boot: p.Boot()}
		_, other.awaits = r.MoreSettings[AwaitsSettings]
		if (isSet || r.MoreSettings != nil) && other.leads(leader) {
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

func (s *Settings) applyDigest(fact member.Fact) {
	if fact.Kind == member.Digest {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.digests[fact.Subject] = fact.Value
	}
}

// describe says for status in what a node's settings differ. Without a link, only their digest is
// known.
func (s *Settings) describe(node string) (list []string) {
	hasSettings := false
	if p := s.host.Peer(node); p != nil {
		r := s.peerOf(p).last.Load()
		hasSettings = p.Linked() && r != nil && len(r.Settings) > 0
		for _, d := range s.differences(p) {
			list = append(list, d.String())
		}
	}
	if len(list) == 0 && !hasSettings && s.settingsDiffer(node) {
		return []string{"settings differ"}
	}
	return list
}

// DiffersIn reports whether a peer has reported another value for a setting of SetMoreSettings.
func (s *Settings) DiffersIn(p *cluster.Peer, setting string) bool {
	r := s.peerOf(p).last.Load()
	if r == nil {
		return false
	}
	_, more := s.own()
	there, reported := r.MoreSettings[setting]
	return reported && there != more[setting]
}

// AllPeersHave reports whether each linked peer has reported that value for a setting of
// SetMoreSettings. A peer whose roster has not come yet is ignored.
func (s *Settings) AllPeersHave(setting, value string) bool {
	return !slices.ContainsFunc(s.host.Peers(), func(p *cluster.Peer) bool {
		r := s.peerOf(p).last.Load()
		return r != nil && p.Linked() && r.MoreSettings[setting] != value
	})
}
