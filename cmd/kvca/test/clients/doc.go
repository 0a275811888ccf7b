// Package clients tests a whole node, and the simulated engine, with the vendors' Go SDKs. The SDKs
// must be able to read the responses of both. It is a separate module, which `make sdk-check` runs,
// because the SDKs take minutes to compile.
package clients
