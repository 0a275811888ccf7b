// Package joiningtest judges nodes that have only --join, beside nodes with the files. It has only tests.
//
// Real nodes run before small fake engines on an in-memory network in virtual time. Most tests play one situation. A schedule
// (schedule_test.go) draws starts, kills, partitions and edits from a seed. make test plays 4 schedules, and make studies 30. These commands play more
// of them, and pass a keys file of 1 MiB to a full cluster:
//
//	go test ./cmd/kvca/internal/joiningtest -run Schedules -seed 1 -seeds 500
//	KVCATEST_STUDIES=1 go test ./cmd/kvca/internal/joiningtest -run FullKeysFile -nodes 63 -v
package joiningtest
