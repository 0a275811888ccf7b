package config

// suggest returns the name closest to word, or "" if none is within two edits.
func suggest(word string, names []string) string {
	best, fewest := "", 3
	for _, name := range names {
		if n := editDistance(word, name); n < fewest {
			best, fewest = name, n
		}
	}
	return best
}

// editDistance returns the Levenshtein distance of a and b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			replace := diagonal
			if a[i] != b[j] {
				replace++
			}
			diagonal = row[j+1]
			row[j+1] = min(replace, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
