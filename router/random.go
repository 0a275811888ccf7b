package router

// random takes any backend.
func random(q *selection) {
	q.addCandidate(int(q.router.cfg.Rand()%uint64(len(q.eligible))), 0)
}
