// Package state is the pure core of KVCA: how a request is hashed (cbr, chain), which backend holds
// which block (blockmap), and how loaded each backend is (ledger). Packages below it start no
// goroutine, read no clock and do no I/O: time is an argument, so that one node and a cluster of
// them run the same way in production, in a test in virtual time, and in the simulator.
package state

// BackendNumber is the small dense number by which the core knows a backend. The router
// hands out these numbers and may use one again after it has voided the block map's
// locations and the ledger's load of the backend that had it before.
type BackendNumber uint16

// MaxBackends bounds how many backends one node can know.
const MaxBackends = 1 << 14
