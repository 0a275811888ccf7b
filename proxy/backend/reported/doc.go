// Package reported holds what one engine has reported about its models and their context lengths, and what follows from that.
//
// The package does no I/O and takes the time as an argument. The zero values of Models and Contexts are ready for use. Neither has a lock:
// backend.Backend guards them with its own.
package reported
