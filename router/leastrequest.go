package router

// leastRequest takes the backend with the fewest active requests.
func leastRequest(q *selection) {
	q.order.ByRequests = true
	q.addAllCandidates()
}
