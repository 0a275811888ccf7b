package dialect

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
)

// RankHeader tells an engine which of its data-parallel ranks is to compute a request.
const RankHeader = "X-Data-Parallel-Rank"

// version is an engine's major and minor version.
type version [2]int

// parseVersion returns the zero value for a text that is no version.
func parseVersion(text string) (v version) {
	if _, err := fmt.Sscanf(text, "%d.%d", &v[0], &v[1]); err != nil {
		return version{}
	}
	return v
}

// RanksNeedVersion reports whether IgnoresRank depends on the engine's version.
func (d *Dialect) RanksNeedVersion() bool { return len(d.rankSince) > 0 }

// IgnoresRank reports whether the engine chooses a rank by itself at a path, whatever the request names.
// engineVersion is that of ReadVersion. An unknown one counts as old.
func (d *Dialect) IgnoresRank(path, engineVersion string) bool {
	since, varies := d.rankSince[path]
	if !varies {
		return false
	}
	own := parseVersion(engineVersion)
	return slices.Compare(own[:], since[:]) < 0
}

// RankMember returns the member of the body that names the rank at a path, or "" if RankHeader does.
func (d *Dialect) RankMember(path string) string { return d.rankMembers[path] }

// rankRefusal is how SGLang and vLLM refuse a rank. It must be the whole message, since other messages
// quote what a client has sent.
var rankRefusal = regexp.MustCompile(`[{,] ?"message": ?"(?:routed_dp_rank=|data_parallel_rank )\d+ (?:is )?out of range \[0, (\d{1,4})\)\.?"`)

// ParseRankRefusal reports whether the JSON of an error refuses a rank, and how many ranks the engine has.
func ParseRankRefusal(text []byte) (ranks int, refused bool) {
	match := rankRefusal.FindSubmatch(text)
	if match == nil {
		return 0, false
	}
	ranks, _ = strconv.Atoi(string(match[1])) // four digits
	return max(ranks, 1), true
}
