package state

// NearBound is whether a count or size has passed 80 % of its bound with its last
// change, from before to now. So who asks at each change warns once, and again only
// after it fell below.
func NearBound(before, now, bound int) bool {
	threshold := bound * 4 / 5
	return now > threshold && before <= threshold
}
