// Package joiningtest tests nodes that are started with only --join, and learn their settings from
// nodes with configuration files. The tests call the former joined nodes, and the latter sources.
// The package has only tests.
//
// Real nodes run in front of small fake engines on an in-memory network in virtual time. Most tests
// run one fixed situation. Two kinds of test generate theirs from a seed. A schedule
// (schedule_test.go) has starts, kills, partitions and edits of two identical sources. A month
// (month_test.go) also has sources with stale files, a side node (which has its own settings that
// the others must not learn), renamed hosts, joined nodes that become sources, and skewed clocks.
// make test runs one of each, and make studies runs 33 schedules and 203 months. These commands run
// more of them, at about half a second each, and distribute a keys file of 1 MiB to a cluster of
// the maximum size:
//
//	go test ./cmd/kvca/test/joiningtest -run Schedules -seed 1 -seeds 500
//	go test ./cmd/kvca/test/joiningtest -run Months -seed 1 -seeds 1000 -timeout 1h
//	KVCATEST_STUDIES=1 go test ./cmd/kvca/test/joiningtest -run FullKeysFile -nodes 63 -v
package joiningtest
