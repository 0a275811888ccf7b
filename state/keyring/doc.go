// Package keyring holds the tenants and API keys of a cluster, as entries that merge to the same result in any order.
//
// Each tenant and each key is one entry, and the later change of an entry wins. Whether a key is revoked is a separate entry, so that
// changing a revoked key's note can't bring it back. The package treats the values as opaque: package tenant writes and reads them.
//
// # Where changes come from
//
// A command creates, revokes or restores one key.
//
// An edit of a running node's keys file changes exactly the entries in which the new file differs from that node's previous one. The
// files of different nodes therefore need not be equal. An edit that adds a revoked key restores it, unless a command has revoked it or the
// line is a leftover: it stood in this file while the key was revoked, as when a typo is repaired, or the whole file is a copy of another node's.
//
// A start adds the entries that the cluster has never heard of. The file may also have been edited while the node was stopped, or it
// may be an old backup. To tell these apart, the cluster remembers a digest of each version of a file, and a listing of each node's last
// file. A new version counts as an edit at the file's modification time, except that it restores no key. A known version changes nothing.
//
// Say gw-1 and gw-2 start with the keys A and B:
//
//   - B is removed from gw-2's file. All nodes reject B, although gw-1's file still lists it.
//   - C is added to gw-1's file. All nodes accept C.
//   - gw-1 is restored from a backup with A and B. The cluster knows that version, so B stays revoked and C stays valid.
//   - gw-2 is stopped, A is removed from its file, and it starts. The version is new, so A is revoked.
//   - gw-3 replaces gw-1 with a new version of its file. Once gw-1 is gone, that counts as an edit of gw-1's file.
//
// # Bounds
//
// A keyring remembers 65,536 revoked keys, 65,536 removed tenants, 4,096 versions and the files of 80 nodes. Beyond that the oldest are
// dropped. A Replica is not safe for concurrent use, and reads no clock.
package keyring
