package router

// random takes any backend.
type random struct{}

func (random) usesPrompt() bool { return false }

func (random) order(q *selection) {
	q.addCandidate(int(q.router.cfg.Rand()%uint64(len(q.eligible))), 0)
}
