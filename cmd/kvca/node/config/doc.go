// Package config turns flags, environment variables and a YAML file into the [Settings] of a node.
//
// Every setting is one [Option] in the table that [Groups] returns (options*.go). Flags, variables,
// file keys, help, the man page and docs/flags.md all come from that table, so a new setting needs
// only its entry and a field to write to.
//
// [Load] takes each option from the first of flag, variable, file and default. A value that is
// learned from the cluster comes before the default, and a list counts as one value: a node with
// one alias of its own learns no other. Load reports all errors ([Faults]) at once, each with its
// origin and line. An error stops a node from starting, and a warning does not. [Check] also tries
// the files and addresses that a node opens at startup. [Settings.Changes] decides what a reload
// may do.
//
// kvca serve also takes the command lines of sglang-router and vllm-router, "the routers". Some of
// their flags set one of KVCA's options. A foreign flag has no counterpart, and is ignored with a
// warning or rejected with advice.
package config
