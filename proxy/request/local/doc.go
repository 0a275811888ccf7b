// Package local serves the calls that are not routed to one backend: the lists of models, the
// routes for operators, and the commands that go to all engines, such as an abort. The request path
// ends here for those calls.
//
// An abort must also end requests at the other nodes, and a resume waits until those nodes find the
// engines in service. The worker routes are those by which scripts for sglang-router and
// vllm-router list and change the backends.
package local
