// Package config turns flags, environment variables and a YAML file into the [Settings] of
// a node.
//
// Every setting is one [Option] in the table that [Groups] returns (options*.go). Flags,
// variables, file keys, help, the man page and docs/flags.md all come from that table, so a
// new setting needs only its entry and a field to write to.
//
// [Load] takes each option from the first of flag, variable, file and default. It reports
// all [Faults] at once, each with its origin and line. [Check] also tries the files and
// addresses that a node opens at startup. [Settings.Changes] decides what a reload may do.
package config
