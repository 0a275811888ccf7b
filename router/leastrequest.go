package router

// leastRequest takes the backend with the fewest active requests.
type leastRequest struct{}

func (leastRequest) usesPrompt() bool { return false }

func (leastRequest) order(q *selection) {
	q.order.ByRequests = true
	q.addAllCandidates()
}
