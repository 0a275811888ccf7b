// Package clients tests a whole node, and the simulated engine, with the vendors' Go SDKs. It is a
// module of its own, which `make sdk-check` runs, because those libraries take minutes to compile.
// The vendors' own clients must be able to read what both of them write.
package clients
