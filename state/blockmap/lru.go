package blockmap

// append makes entry i the most recently used location of its incarnation.
func (m *Map) append(i uint32, e *entry) {
	in := m.incs.at(uint32(e.inc))
	e.older, e.newer = in.newest, 0
	if in.newest != 0 {
		m.entries.at(in.newest).newer = i
	} else {
		in.oldest = i
	}
	in.newest = i
	in.deadlines.add(e.deadline, in.count)
	in.count++
	if in.at == 0 {
		m.expiry.push(&m.incs, e.inc, e.deadline)
	}
}

// unlink takes e out of its incarnation's list, which it may leave empty: afterRemoval, insert or
// append follows.
func (m *Map) unlink(e *entry) {
	in := m.incs.at(uint32(e.inc))
	if e.older != 0 {
		m.entries.at(e.older).newer = e.newer
	} else {
		in.oldest = e.newer
	}
	if e.newer != 0 {
		m.entries.at(e.newer).older = e.older
	} else {
		in.newest = e.older
	}
	in.deadlines.remove(e.deadline)
	in.count--
}

// relink makes e's neighbours in the list point at entry i, where e now is.
func (m *Map) relink(i uint32, e *entry) {
	in := m.incs.at(uint32(e.inc))
	if e.older != 0 {
		m.entries.at(e.older).newer = i
	} else {
		in.oldest = i
	}
	if e.newer != 0 {
		m.entries.at(e.newer).older = i
	} else {
		in.newest = i
	}
}

// touch makes i the most recently used location of its incarnation.
func (m *Map) touch(i uint32, deadline uint32) {
	e := m.entries.at(i)
	if e.newer == 0 {
		m.setDeadline(e, deadline)
		return
	}
	m.unlink(e)
	e.deadline = deadline
	m.append(i, e)
}

// setDeadline changes the deadline of a location that is in its list, and leaves it at its
// position.
func (m *Map) setDeadline(e *entry, deadline uint32) {
	in := m.incs.at(uint32(e.inc))
	in.deadlines.remove(e.deadline)
	e.deadline = deadline
	in.deadlines.add(deadline, in.count-1)
}

// A merged location is inserted into its backend's list by deadline. The search is bounded, since
// the list may be as long as the map. If it fails, the location is put near the end whose deadline
// is closer to its own, and newer than its descendants. The list counts as unsorted until it is
// empty. A location may then be stuck behind one with a later deadline, which delays its removal
// by the difference. It is still never used past its deadline.

// maxSteps bounds each search for a position, so that it takes microseconds.
const maxSteps = 64

// insert links entry i beside entry at, on the newer side; at the oldest end
// for 0.
func (m *Map) insert(i uint32, e *entry, at uint32) {
	in := m.incs.at(uint32(e.inc))
	if at == in.newest {
		m.append(i, e)
		return
	}
	e.older = at
	if at == 0 {
		e.newer, in.oldest = in.oldest, i
		m.expiry.lower(&m.incs, e.inc, e.deadline)
	} else {
		x := m.entries.at(at)
		e.newer, x.newer = x.newer, i
	}
	m.entries.at(e.newer).older = i
	in.deadlines.add(e.deadline, in.count)
	in.count++
}

// move links entry i, which is in the list, beside entry at.
func (m *Map) move(i uint32, e *entry, at uint32) {
	if i == at || e.older == at {
		return
	}
	m.unlink(e)
	m.insert(i, e, at)
}

// newestPosition returns the newest entry whose deadline is not later than the given one. In an
// unsorted list it returns the newest of all: that keeps a block newer than its descendants, and a
// delta is only slightly older than what is learned locally.
func (m *Map) newestPosition(in *incarnation, deadline uint32) (at uint32) {
	if in.unsorted {
		return in.newest
	}
	at, found := m.fromNewest(in, deadline)
	if found {
		return at
	}
	if before(deadline, m.entries.at(in.oldest).deadline) {
		return 0
	}
	in.unsorted = true
	return in.newest
}

// positionBehindParent returns the entry after which to insert a location that must stay older than
// its parent's. The parent does not expire before deadline, and may be 0.
func (m *Map) positionBehindParent(in *incarnation, deadline, parent uint32) (at uint32) {
	if in.oldest == 0 || !before(m.entries.at(in.oldest).deadline, deadline) {
		return 0
	}
	found := false
	if parent == 0 {
		at, found = m.fromNewest(in, deadline)
	} else {
		at, found = m.search(m.entries.at(parent).older, deadline)
	}
	if found {
		return at
	}
	nearOldest, found := m.fromOldest(in, deadline)
	if found {
		return nearOldest
	}
	in.unsorted = true
	switch {
	case m.isInOlderHalf(in, deadline):
		return nearOldest
	case parent != 0:
		return m.entries.at(parent).older
	}
	return at
}

// isInOlderHalf reports whether a deadline is nearer to the deadline of a list's oldest location
// than to the deadline of its newest. The list must not be empty.
func (m *Map) isInOlderHalf(in *incarnation, deadline uint32) bool {
	return int32(deadline-m.entries.at(in.oldest).deadline) < int32(m.entries.at(in.newest).deadline-deadline)
}

func (m *Map) fromNewest(in *incarnation, deadline uint32) (at uint32, found bool) {
	if in.newest == 0 {
		return 0, true
	}
	return m.search(in.newest, deadline)
}

// search goes from entry i towards the oldest until one is not later than
// deadline.
func (m *Map) search(i, deadline uint32) (at uint32, found bool) {
	for range m.steps {
		if i == 0 {
			return at, false
		}
		e := m.entries.at(i)
		if !before(deadline, e.deadline) {
			return i, true
		}
		at, i = i, e.older
	}
	return at, false
}

// fromOldest goes from the oldest entry, which is sooner than deadline, towards
// the newest while the next one is sooner too.
func (m *Map) fromOldest(in *incarnation, deadline uint32) (at uint32, found bool) {
	at = in.oldest
	for range m.steps {
		next := m.entries.at(at).newer
		if next == 0 || !before(m.entries.at(next).deadline, deadline) {
			return at, true
		}
		at = next
	}
	return at, false
}
