// Package study asks the simulator what the manual and the promises need to know, and writes the
// answers as Markdown.
//
// A section is a function that asks for the results of setups and prints them. Most sections are a
// table of comparisons (sections.go). Sections run side by side, and each setup is simulated once
// for each seed, however many sections ask for it.
//
// The section "random" draws its traffic and fleets (random.go). To try a change of a rule on draws that the report
// does not show:
//
//	go run ./bench/lab/run study -only random -first-draw 1 -draws 100
//
// ReplayGPUFleet compares the simulator with published runs on GPUs (gpu_fleet.go).
package study
