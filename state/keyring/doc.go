// Package keyring holds the tenants and API keys of a cluster, as entries that merge to the same
// result in any order.
//
// Each key, each tenant and each changed setting of a tenant is one entry, and the later change of
// an entry wins. A key's revocations are a separate entry, so that changing a revoked key's note
// can't bring it back. The values are JSON, which package tenant writes and reads.
//
// # What a keys file means
//
//  1. A file changes only what was changed in it. A node compares its file with the one that it
//     last read, whether the node ran or was stopped. A node that has lost its state gets that
//     file's listing from its peers, by its own name. A node's first file adds only what the
//     cluster has never had.
//  2. A start can take access away, but never gives it back. A running node undoes its own removal
//     of a key when the line returns. Any other revocation needs a command. A first file opens the
//     cluster to clients without a key only if it founds that cluster.
//  3. In doubt, reject. A restoration undoes only the revocations that it has seen. At a start, a
//     file that is older than the last one is a backup, and changes nothing.
//
// Say gw-1 and gw-2 start with the keys A and B:
//
//   - B is removed from gw-2's file. All nodes reject B, although gw-1's file still lists it.
//   - C is added to gw-1's file. All nodes accept C, and B stays revoked.
//   - gw-1 is restored from a backup with A and B. The file is older, so C stays valid.
//   - gw-2 is stopped, its file gets B in place of A, and it starts. Now A and B are revoked.
//   - gw-3 joins with A and D. D is added, and A stays revoked.
//
// # Bounds
//
// A keyring remembers 65,536 revoked keys, 65,536 deleted tenants and the files of 80 nodes. Beyond
// that the oldest are dropped. A Replica is not safe for concurrent use, and reads no clock.
package keyring
