// Package settingsync is the cluster's service that decides which node's settings are the
// cluster's, and passes them to the nodes that learn them. A node's settings are one document.
// Tenants and keys are replicated by package keysync.
//
// # The rule
//
//  1. The cluster follows one source by name, also through its restarts, and applies every change
//     of that node's document.
//  2. Only while that node is gone does another source take over, and only by an edit or with a
//     document that the cluster has never seen. A node is a source if it shares an engine with the
//     followed one, or has had the cluster's document.
//
// Say gw-1 and gw-2 have the same files, and gw-3 has only --join:
//
//   - gw-3 follows gw-1, which was there first. An edit on gw-2 alone changes nothing at gw-3, and
//     neither does a restart of gw-1 after it.
//   - gw-2 is off while gw-1's file is edited. gw-1 stops, and gw-2 returns. Its document was
//     replaced, so gw-3 keeps its copy.
//   - gw-2's file is edited. gw-3 follows gw-2 from here on.
//   - gw-2's host is replaced by gw-4, whose file differs. The cluster has never seen that
//     document, so gw-3 follows gw-4.
//
// An edit on another source also counts if the followed one dies within about 3 s of it.
//
// # How nodes agree
//
// Every node holds the latest decision with its document, whether it learns or not. Only the node
// that has a document in its files makes a decision for it, and the others take the better of two
// decisions (decision.go). Every node also holds a history, which merges without conflicts
// (history.go). rule.go applies the rule to both, without I/O or a clock. Nothing is stored on
// disk, and no clock is compared.
//
// Nodes offer each other digests (frames.go), and fetch what they lack in parts (transfer.go). The
// frames have integers as uvarints, and texts after their length:
//
//	SettingsOffer  an offer in JSON
//	SettingsWant   0 (u8), digest, offset
//	SettingsPart   0 (u8), digest, offset, up to partBytes of the document or history from there
package settingsync
