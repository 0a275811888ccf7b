package node

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"sync"

	"kvca/cluster/member"
	"kvca/cmd/kvca/node/statedir"
	"kvca/proxy/backend"
)

// drainsFile is the file in the state directory with a savedDrain for each backend's ID, in JSON.
const drainsFile = "drains"

// savedDrain is an operator's last drain or undrain of a backend. In a cluster, the highest Version
// and then Origin wins, as in member.Fact.
type savedDrain struct {
	IsDrained bool   `json:"drained"`
	Version   uint64 `json:"version,omitempty"`
	Origin    string `json:"origin,omitempty"`
}

// savedDrains keeps the operators' drains through a restart of all nodes. It is safe for concurrent
// use.
type savedDrains struct {
	dir *statedir.Dir // nil for none
	log *slog.Logger

	mu   sync.Mutex
	byID map[string]savedDrain // as in the file
}

func (d *savedDrains) load(dir *statedir.Dir, log *slog.Logger) error {
	d.dir, d.log = dir, log
	if dir == nil {
		return nil
	}
	text, err := dir.Read(drainsFile)
	if err == nil && text != nil && json.Unmarshal(text, &d.byID) != nil {
		return fmt.Errorf("%s is damaged: write {} into it, and repeat any kvca backend drain", dir.Path(drainsFile))
	}
	return err
}

// apply drains the saved backends of a node without peers.
func (d *savedDrains) apply(pool *backend.Pool) {
	for _, fact := range d.facts() {
		if fact.Value != 0 {
			_ = pool.Drain(fact.Subject) // the node no longer has that backend
		}
	}
}

// set saves a drain or an undrain on a node without peers.
func (d *savedDrains) set(id string, isDrained bool) {
	d.update(func(byID map[string]savedDrain) {
		byID[id] = savedDrain{IsDrained: true}
		if !isDrained {
			delete(byID, id)
		}
	})
}

// facts is fleetsync.Config.Drains.
func (d *savedDrains) facts() (list []member.Fact) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, saved := range d.byID {
		fact := member.Fact{Kind: member.Drain, Subject: id, Version: max(saved.Version, 1), Origin: saved.Origin}
		if saved.IsDrained {
			fact.Value = 1
		}
		list = append(list, fact)
	}
	return list
}

// save is fleetsync.Config.SaveDrains.
func (d *savedDrains) save(facts map[string]member.Fact) {
	d.update(func(byID map[string]savedDrain) {
		clear(byID)
		for id, fact := range facts {
			byID[id] = savedDrain{fact.Value != 0, fact.Version, fact.Origin}
		}
	})
}

// update writes the file if an edit changes it.
func (d *savedDrains) update(edit func(byID map[string]savedDrain)) {
	if d.dir == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	next := make(map[string]savedDrain)
	maps.Copy(next, d.byID)
	if edit(next); maps.Equal(next, d.byID) {
		return
	}
	d.byID = next
	text, _ := json.Marshal(next) // texts and numbers: can't fail
	if err := d.dir.Write(drainsFile, text); err != nil {
		d.log.Error("cannot save the drains in the state directory, so they end when all nodes stop", "error", err)
	}
}
