// Package reported holds what one engine has reported about itself, and what follows from that.
//
// Engine is an immutable snapshot of the engine's models, load, cache, ranks and role. The
// backend's watcher replaces the snapshot after each reading, so requests read it without a lock.
// Contexts tracks the loaded context lengths separately, because every request can change them.
//
// A card is a model's entry in /v1/models. The package does no I/O, and takes the time as an
// argument.
package reported
