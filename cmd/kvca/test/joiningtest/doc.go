// Package joiningtest judges nodes that have only --join, beside nodes with the files. It has only
// tests.
//
// Real nodes run before small fake engines on an in-memory network in virtual time. Most tests run
// one situation. Two kinds of test draw theirs from a seed. A schedule (schedule_test.go) has
// starts, kills, partitions and edits of two equal sources. A month (month_test.go) also has
// sources with stale files, a side node, renamed hosts, promotions and skewed clocks. make test
// runs one of each, and make studies 33 schedules and 203 months. These commands run more of them, at
// about half a second each, and pass a keys file of 1 MiB to a full cluster:
//
//	go test ./cmd/kvca/test/joiningtest -run Schedules -seed 1 -seeds 500
//	go test ./cmd/kvca/test/joiningtest -run Months -seed 1 -seeds 1000 -timeout 1h
//	KVCATEST_STUDIES=1 go test ./cmd/kvca/test/joiningtest -run FullKeysFile -nodes 63 -v
package joiningtest
