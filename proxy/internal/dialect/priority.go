package dialect

import "slices"

// bodyPriority says where an engine reads a request's priority only from the body's member of that name, and
// not from a header.
type bodyPriority struct {
	paths      []string
	lowerFirst bool
}

// BodyPriority returns the value for the body's member "priority" at a path, given a priority of which higher
// goes first. ok is false if the engine does not need that member there.
func (d *Dialect) BodyPriority(path string, priority int) (value int, ok bool) {
	if d.priority.lowerFirst {
		priority = -priority
	}
	return priority, slices.Contains(d.priority.paths, path)
}
