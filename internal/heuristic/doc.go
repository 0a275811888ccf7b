// Package heuristic lets a study switch off one named heuristic, to measure what that heuristic is
// worth.
//
// Code asks Uses before it applies a heuristic. In an ordinary build Uses is always true, and the
// compiler removes the call. In a build with the tag "study", the environment variable
// KVCATEST_WITHOUT names the heuristic to leave out. So any simulation, test or running gateway can
// be compared with and without it:
//
//	KVCATEST_WITHOUT=NAME go test -tags study ./router/...
//
// A heuristic keeps its switch only if a workload measures the loss without it. List that workload
// in bench/lab/study/heuristics.go, or for the queue in the heuristics_test.go of
// cmd/kvca/test/admissiontest. `make heuristics` runs both lists. Any other heuristic is always on,
// and has a comment that gives its reason.
package heuristic

// Variable is the environment variable that names the heuristic to leave out.
const Variable = "KVCATEST_WITHOUT"
