// Package keysync keeps a node's keyring: it applies each change on this node, saves it in the
// state directory, and exchanges it with the peers. Package keyring has the rules by which changes
// merge.
//
// # Between nodes
//
// There is no leader. Each node sends each peer the entries that have changed since that peer's
// last acknowledgement, including those that came from other peers. On a new link that is
// everything, unless the two digests are equal. An idle cluster sends nothing.
//
// A transfer goes in parts, and the sender waits for each acknowledgement. The receiver merges a
// transfer only when it is complete, so it never sees a key without that key's revocation. It
// acknowledges the last part after it has applied and saved the entries. That acknowledgement is
// what kvca key reports as a confirmation.
//
// A frame of the kind wire.Keys is one message in JSON, encrypted by package seal.
//
// # The state file
//
// The file "keys" in the state directory has one entry in each line, after the CRC-32 of that
// line's JSON. Of several lines with one name, the last counts. The optional line "file" is not an
// entry: it has the listing of the keys file that this directory's node has read last.
//
//	kvca keys 1
//	file 5b1e77c0 {"entries":"q83v...","modified":1799420000000}
//	7be0d113 {"name":"key sha256:9f86...","value":"{\"tenant\":\"acme\"}","stamp":-1799420000000}
//	0c1f52aa {"name":"revoked sha256:9f86...","value":"1799424000000@command command","stamp":1799424000001}
//	end 2
//
// It holds the hashes of keys, and cache salts only in encrypted form. A node that keeps its own
// keys uses "separate/keys". Either file's revocations also count when the node uses the other.
package keysync
