package router

// SetGroup names the backend's group, "" for none. Decisions don't read it: their caller excludes other groups.
func (b *Backend) SetGroup(name string) { b.group.Store(&name) }

// Group returns what SetGroup has set.
func (b *Backend) Group() string {
	if name := b.group.Load(); name != nil {
		return *name
	}
	return ""
}

// Continues returns the eligible member that holds the prompt which this one extends. It returns nil if the
// prompt adds no block, or only shares a prefix from which others have gone on too.
func (r *Router) Continues(req *Request, members []*Backend) *Backend {
	q := r.newSelection(req, members)
	defer q.release()
	known := q.walk.Divergence
	if known == 0 || known == len(req.Chain) || known > len(q.walk.Fan) || q.walk.Fan[known-1] > 1 {
		return nil
	}
	for _, slot := range q.walk.Replicas {
		if i := q.indexOf(slot); i >= 0 {
			return q.eligible[i]
		}
	}
	return nil
}
