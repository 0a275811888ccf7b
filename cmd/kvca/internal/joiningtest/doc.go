// Package joiningtest judges nodes that have only --join, beside nodes with the files. It has only tests.
//
// Real nodes run before small fake engines on an in-memory network in virtual time. Most tests play one situation. A schedule
// (schedule_test.go) draws starts, kills, partitions and edits from a seed. make test plays 4 schedules, and make studies 60:
//
//	go test ./cmd/kvca/internal/joiningtest -run Schedules -seed 1 -seeds 500
package joiningtest
