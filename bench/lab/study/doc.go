// Package study asks the simulator what the manual and the promises need to know, and writes the
// answers as Markdown.
//
// A section is a function that asks for the results of setups and prints them. Most sections are a
// table of comparisons (sections.go). Sections run side by side, and each setup is simulated once
// for each seed, however many sections ask for it.
//
// A setup is one simulation, and a sample is its results, one for each seed. A scenario is a workload on a profile of engine, and
// makes setups of the default policy on eight backends:
//
//	p.play(rate, limit)  at most limit requests, or all for 0
//	p.at(0.8)            at 80 % of the rate that saturates the backends
//	s.with(edits...)     a changed copy of the setup s
//
// The rate is the speed-up of a recorded trace, the number of agent sessions that run at once, or the new sessions a second of a
// generated workload. c.add(change, before, after, promises...) simulates two setups, adds their row to the section's table, and
// checks the promises. A promise's two numbers are the allowed rise as a share, and an absolute margin that is allowed in any
// case.
//
// The policy "cost" is KVCA's default. An opponent is a model of another router's rule, and the oracle knows the engines' true
// state. ThunderAgent is an opponent that holds sessions back, as --session-wait does. Sections about that option call it "the
// flag". The "best fixed number" is the number of sessions at once that finishes first without waiting.
//
// The sections "random" and "auto" run on draws: random traffic on a random fleet, made from the draw's number alone. The first
// compares the default policy with the best other rule, and the second compares --max-active auto with no queue. To try a change
// of a rule on draws that the report does not show:
//
//	go run ./bench/lab/run study -only random -first-draw 1 -draws 100
//
// ReplayGPUFleet compares the simulator with published runs on GPUs (gpu_fleet.go).
package study
