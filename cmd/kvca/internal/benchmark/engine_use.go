package benchmark

// engineUse says how the engines that wrote a side's answers differ from the listed ones.
type engineUse struct {
	// unlistedShare is the part of the answers' tokens that the listed engines did not count, at most 1.
	unlistedShare float64
	// unused has the indexes of the listed engines that wrote nothing.
	unused []int
}

// engineUseOf compares a side's answers with the engines' counters. It finds no difference if either is missing.
func engineUseOf(s *sums, c engineCounts) (use engineUse) {
	if c.lacksGenerated || s.output == 0 {
		return use
	}
	use.unlistedShare = 1 - c.total.Generated/float64(s.output)
	for i := range len(c.byEngine) {
		if c.byEngine[i].Generated == 0 {
			use.unused = append(use.unused, i)
		}
	}
	return use
}

func (u engineUse) reachesOthers() bool { return u.unlistedShare > countTolerance }

func (u engineUse) differsFromList() bool { return u.reachesOthers() || len(u.unused) > 0 }
