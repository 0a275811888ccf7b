package dialect

import "slices"

// RankHeader tells an engine which of its data-parallel ranks is to compute a request.
const RankHeader = "X-Data-Parallel-Rank"

// IgnoresRank reports whether the engine chooses a rank by itself at a path, whatever the request names.
func (d *Dialect) IgnoresRank(path string) bool { return slices.Contains(d.pathsWithoutRank, path) }

// RankMember returns the member of the body that names the rank at a path, or "" if RankHeader does.
func (d *Dialect) RankMember(path string) string { return d.rankMembers[path] }
