package cluster

import (
	"encoding/json"
	"fmt"
	"maps"

	"kvca/cluster/member"
)

// Added publishes a backend that an operator added, so that every node adds it. It fails without
// effect if the description is too long for a fact.
func (c *Cluster) Added(b Backend) error {
	b.Health, b.Learned = "", false
	text, err := json.Marshal(b)
	if err != nil {
		return fmt.Errorf("publish backend %s: %w", b.ID, err)
	}
	if len(text) > member.MaxFactText {
		return fmt.Errorf("publish backend %s: its URL and models take %d bytes, at most %d fit: add it on each node", b.ID, len(text), member.MaxFactText)
	}
	c.facts.publishFleetChange(b.ID, string(text), true)
	return nil
}

// Removed publishes that an operator removed a backend, so that every node removes it.
func (c *Cluster) Removed(id string) { c.facts.publishFleetChange(id, "", false) }

// EndRemoval publishes that a backend which an operator removed has come back, so that later nodes
// keep it. It also ends the backend's drain. It does nothing for a backend that is not removed.
func (c *Cluster) EndRemoval(id string) {
	if c.facts.removed(id) {
		c.cfg.Logger.Info("a backend that an operator removed has come back", "backend", id)
		c.facts.publishFleetChange(id, "", true)
	}
}

// EndAddition publishes that the nodes' own settings have taken over a backend that an operator added, so that later nodes
// no longer add it. Running nodes keep it, and its drain. It does nothing for another backend.
func (c *Cluster) EndAddition(id string) {
	f := c.facts
	f.mu.Lock()
	added := f.fleet[id]
	if added.Text == "" {
		f.mu.Unlock()
		return
	}
	ended := member.Fact{Kind: member.Fleet, Subject: id, Version: added.Version + 1, Origin: f.cfg.Node, Value: 1}
	f.fleet[id] = ended
	f.mu.Unlock()
	f.publish(ended)
}

// RemovalEnded reports whether the last change to a backend was EndRemoval or EndAddition, on any node.
func (c *Cluster) RemovalEnded(id string) bool {
	c.facts.mu.Lock()
	defer c.facts.mu.Unlock()
	return endsRemoval(c.facts.fleet[id])
}

// endsRemoval reports whether a fact is an addition without a description. No version adds a
// backend for such a fact.
func endsRemoval(fact member.Fact) bool { return fact.Value != 0 && fact.Text == "" }

// applyChanges applies each addition and removal by operators once, so later local changes are
// kept. A removal also applies to a backend that a starting node discovers afterwards.
func (fs *fleetSync) applyChanges(followed map[string]member.Fact) {
	present := make(map[string]Backend)
	for _, b := range fs.roster {
		present[b.ID] = b
	}
	changes := fs.facts.changes()
	maps.DeleteFunc(followed, func(id string, _ member.Fact) bool { _, known := changes[id]; return !known })
	for id, fact := range changes {
		b, there := present[id]
		rediscovered := fact.Value == 0 && b.Source != 0
		if last := followed[id]; last.Version == fact.Version && last.Origin == fact.Origin && !rediscovered {
			continue
		}
		followed[id] = fact
		switch {
		case endsRemoval(fact): // each node's own source or settings add the backend
		case fact.Value == 0 && there:
			fs.applyRemoval(b)
		case fact.Value != 0 && !there:
			fs.applyAddition(id, fact.Text)
		case fact.Value != 0 && backendDiffers(&b, fact.Text):
			fs.applyRemoval(b)
			fs.applyAddition(id, fact.Text)
		}
	}
}

// backendDiffers reports whether an added backend differs from the local one with its id. If so, this node
// missed a removal in between.
func backendDiffers(b *Backend, text string) bool {
	var added Backend
	if json.Unmarshal([]byte(text), &added) != nil {
		return false
	}
	added.Events = b.Events // Fleet.Backends leaves them out
	// The admin API has no TLS settings, so a node's file may add them.
	added.ServerName = b.ServerName
	added.InsecureSkipVerify = b.InsecureSkipVerify
	return !sameSettings(added, *b)
}

func (fs *fleetSync) applyRemoval(b Backend) {
	fs.cfg.Logger.Warn("backend removed or replaced through a node's admin API", "backend", b.ID, "url", b.URL)
	if err := fs.cfg.Fleet.Drop(b.ID); err != nil {
		fs.cfg.Logger.Warn("cannot remove a backend that was removed at a peer", "backend", b.ID, "error", err)
	}
}

func (fs *fleetSync) applyAddition(id, text string) {
	var b Backend
	err := json.Unmarshal([]byte(text), &b)
	if err == nil && b.ID != id {
		err = fmt.Errorf("it calls itself %q", b.ID)
	}
	if err == nil {
		b.Health, b.Learned = "", false
		err = fs.cfg.Fleet.Add(b)
	}
	if err != nil {
		fs.cfg.Logger.Warn("cannot add a backend that was added at a peer", "backend", id, "error", err)
	}
}
