package fleetsync

import (
	"maps"
	"sync"

	"kvca/cluster"
	"kvca/cluster/member"
	"kvca/state"
)

// orders holds the operators' latest changes to each backend. Each is a member.Fact, whose Subject
// is the backend's id. A drain has the Value 1, and its end 0. The others are:
//
//	Value 0               remove the backend
//	Value 1 with Text     add the backend that Text describes in JSON
//	Value 1 without Text  leave the backend to the files: the fact cancels the removal or addition before it
type orders struct {
	host    *cluster.Host
	changed chan struct{} // Service.changed

	mu      sync.Mutex
	drained map[string]member.Fact
	fleet   map[string]member.Fact // additions and removals
}

// apply takes a new fact, on the membership's goroutine.
func (f *orders) apply(fact member.Fact) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch fact.Kind {
	case member.Drain:
		f.drained[fact.Subject] = fact
	case member.Fleet:
		f.fleet[fact.Subject] = fact
	default:
		return
	}
	state.Wake(f.changed)
}

func (f *orders) publishDrain(id string, on bool) {
	f.mu.Lock()
	fact := member.Fact{Kind: member.Drain, Subject: id, Version: f.drained[id].Version + 1, Origin: f.host.Node}
	if on {
		fact.Value = 1
	}
	f.drained[id] = fact
	f.mu.Unlock()
	f.host.PublishFact(fact)
	state.Wake(f.changed)
}

// catchUp takes the operators' changes that the membership has merged, and has yet to pass to
// apply.
func (f *orders) catchUp() {
	merged := f.host.Facts()
	f.mu.Lock()
	defer f.mu.Unlock()
	byKind := map[member.FactKind]map[string]member.Fact{member.Drain: f.drained, member.Fleet: f.fleet}
	for _, fact := range merged {
		if known := byKind[fact.Kind]; known != nil && fact.Version > known[fact.Subject].Version {
			known[fact.Subject] = fact
		}
	}
}

// publishFleetChange publishes that an operator added or removed a backend. text describes an added
// backend in JSON. An addition without text adds nothing, and only cancels a removal. Adding also
// clears a drain.
func (f *orders) publishFleetChange(id, text string, added bool) {
	f.mu.Lock()
	fact := member.Fact{Kind: member.Fleet, Subject: id, Version: f.fleet[id].Version + 1, Origin: f.host.Node, Text: text}
	if added {
		fact.Value = 1
	}
	f.fleet[id] = fact
	drained := added && f.drained[id].Value != 0
	f.mu.Unlock()
	f.host.PublishFact(fact)
	if drained {
		f.publishDrain(id, false)
	}
}

// endChange cancels an addition or a removal, unless a later one has come. The end of a removal
// also clears a drain.
func (f *orders) endChange(change member.Fact) {
	id := change.Subject
	f.mu.Lock()
	if f.fleet[id] != change {
		f.mu.Unlock()
		return
	}
	ended := member.Fact{Kind: member.Fleet, Subject: id, Version: change.Version + 1, Origin: f.host.Node, Value: 1}
	f.fleet[id] = ended
	isDrained := f.drained[id].Value != 0
	f.mu.Unlock()
	f.host.PublishFact(ended)
	if isDrained && change.Value == 0 {
		f.publishDrain(id, false)
	}
	state.Wake(f.changed)
}

// changes are what operators have added and removed, by backend.
func (f *orders) changes() map[string]member.Fact {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.fleet)
}

// removed reports whether an operator's last change to a backend was its removal.
func (f *orders) removed(id string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	fact, known := f.fleet[id]
	return known && fact.Value == 0
}

// drains are the backends that operators have drained or undrained somewhere.
func (f *orders) drains() map[string]member.Fact {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.drained)
}
