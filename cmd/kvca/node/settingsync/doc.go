// Package settingsync is the cluster's service that decides which settings and tenants are in force, and passes them to the nodes that
// learn them. Both are documents, and each kind is decided by itself.
//
// # The rule
//
//  1. The cluster follows one source by name, also through its restarts, and every change of that node's document is put in force.
//  2. Only while that node is gone does another source take over, and only by an edit or with a document that the cluster has never
//     seen. A node is a source if it shares an engine or a key with the followed one, or has had the cluster's document.
//  3. A key that has left the tenants stays revoked, whichever document has it, until an edit adds it again. Sources refuse it too.
//
// Say gw-1 and gw-2 have the same files, and gw-3 has only --join:
//
//   - gw-3 follows gw-1, which was there first. An edit on gw-2 alone changes nothing at gw-3, and neither does a restart of gw-1 after it.
//   - gw-2 is off while a key is revoked on gw-1. gw-1 stops, and gw-2 returns. Its document was replaced, so gw-3 keeps its copy.
//   - A key is added to gw-2's file. gw-3 follows gw-2 from here on, but still refuses the revoked key.
//   - gw-2's host is replaced by gw-4, whose file lacks another key. The cluster has never seen that document, so gw-3 follows gw-4.
//   - gw-4 restarts without a keys file. It has no tenants to offer, so the copies stay in force.
//
// An edit on another source also counts if the followed one dies within about 3 s of it.
//
// # How nodes agree
//
// Every node holds the latest decision with its document, whether it learns or not. Only the node that has a document in its files
// makes a decision for it, and the others take the better of two decisions (decision.go). Every node also holds a history, which merges
// without conflicts (history.go). rule.go applies the rule to both, without I/O or a clock. Nothing is stored on disk, and no clock is compared.
//
// Nodes offer each other digests (frames.go), and fetch what they lack in parts (transfer.go). The frames have integers as uvarints, and texts
// behind their length:
//
//	SettingsOffer  an offer in JSON
//	SettingsWant   kind (u8), digest, offset
//	SettingsPart   kind (u8), digest, offset, up to partBytes of the document or history from there
package settingsync
