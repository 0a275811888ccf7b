package state

// NearBound reports whether a value has just crossed 80 % of its bound, going from before to now. A
// caller that checks every change thus warns once per crossing.
func NearBound(before, now, bound int) bool {
	threshold := bound * 4 / 5
	return now > threshold && before <= threshold
}
