// Package fleetsync is the cluster's service that keeps the nodes' backends in step, and compares
// their settings.
//
// Each node sends its peers a roster: its backends with their settings and health, its own
// settings, and its readiness (roster.go). The receiver adds the backends that it lacks as learned
// ones, and follows their settings, drains and roles (follow.go). A learned backend stays while its
// peer is down, and goes when the peer removes it or restarts without it (kept.go). The core gets
// each roster's backends, since only a node that has a backend may own it.
//
// An operator's additions, removals and drains travel as facts (orders.go), so they outlive
// restarts. Such a command overrules the nodes' files until those agree with it (commands.go). Say
// gw-1 and gw-2 list a, and gw-3 has only --join:
//
//   - b is added by command, and all nodes have it. gw-1 reloads or starts with a file that lists b
//     at that URL, which ends the command. gw-1 uses its file's settings. The others go on with b
//     as a learned backend, and drop it when gw-1 no longer lists it.
//   - a is removed by command. gw-1 and gw-2 say in their rosters that their files still list it.
//     Once both have stopped saying so, the command ends, and a later file may list a again.
//
// One goroutine, Service.syncLoop, sends the rosters and changes the [Fleet]. A peer's roster has
// at most 16,384 backends.
package fleetsync
