// Package heuristic lets a study switch off one named heuristic, to measure what that heuristic is worth.
//
// Code asks Uses before it applies a heuristic. In an ordinary build Uses is always true, and the compiler removes the call. In a build
// with the tag "study", the environment variable KVCATEST_WITHOUT names the heuristic to leave out. So any simulation, test or running
// gateway can be compared with and without it:
//
//	KVCATEST_WITHOUT=NAME go test -tags study ./router/...
//
// `make heuristics` writes the table of all heuristics, each with the workload that needs it.
package heuristic

// Variable is the environment variable that names the heuristic to leave out.
const Variable = "KVCATEST_WITHOUT"
