package member

import (
	"fmt"
)

// reason is why a peer is refused, as a label value.
type reason = string

const (
	otherCluster   reason = "cluster"    // another cluster's name
	otherProtocol  reason = "protocol"   // no version of the link's protocol in common
	otherHashKey   reason = "hash_key"   // another key of the chain
	otherBlockSize reason = "block_size" // another block size, without Mixed on both sides
	otherGossipKey reason = "gossip_key" // no local key decrypts its packets
	badMeta        reason = "malformed"  // metadata that can't be read
	clusterFull    reason = "full"       // beyond MaxMembers or maxKnown
)

var reasons = []reason{otherCluster, otherProtocol, otherHashKey, otherBlockSize, otherGossipKey, badMeta, clusterFull}

const maxName = 128

// refusal explains why a node is refused, with the values of both sides.
type refusal struct {
	peer   string
	reason reason
	text   string
}

func (r *refusal) Error() string {
	return fmt.Sprintf("%s%s: %s", refusedPrefix, r.reason, r.text)
}

// otherClusterText says that a label is another cluster's.
func otherClusterText(label, own string) string {
	return fmt.Sprintf("cluster %q is not %q: want the same --cluster-name", label, own)
}

// refusedPrefix begins the text of every refusal, also of those that come from
// another node.
const refusedPrefix = "kvca refused: "

// checkCompatible returns nil if two nodes can be in one cluster. It is symmetric, so both reach the same
// result.
func checkCompatible(own, peer *Meta, name string) *refusal {
	no := func(why reason, format string, a ...any) *refusal {
		return &refusal{name, why, fmt.Sprintf(format, a...)}
	}
	switch {
	case peer.Cluster != own.Cluster:
		return no(otherCluster, "node %q is in cluster %q, this one in %q: want the same --cluster-name", name, peer.Cluster, own.Cluster)
	case max(peer.MinProtocol, own.MinProtocol) > min(peer.MaxProtocol, own.MaxProtocol):
		return no(otherProtocol, "node %q speaks protocols %d..%d, this one %d..%d",
			name, peer.MinProtocol, peer.MaxProtocol, own.MinProtocol, own.MaxProtocol)
	case peer.KeyCheck != own.KeyCheck:
		return no(otherHashKey, "node %q has a hash key with check value %016x, this one %016x: want the same --hash-key-file", name, peer.KeyCheck, own.KeyCheck)
	case peer.BlockSize != own.BlockSize && !(peer.Mixed && own.Mixed):
		return no(otherBlockSize, "node %q has block size %d, this one %d: want the same --block-size, or --mixed-block-sizes on both (there %t, here %t)",
			name, peer.BlockSize, own.BlockSize, peer.Mixed, own.Mixed)
	}
	return nil
}

// checkRawMeta decodes a node's metadata and checks it with checkCompatible.
func checkRawMeta(own *Meta, name string, raw []byte) (Meta, *refusal) {
	if name == "" || len(name) > maxName {
		return Meta{}, &refusal{"", badMeta, fmt.Sprintf("a node's name has %d bytes, want 1 to %d", len(name), maxName)}
	}
	peer, err := decodeMeta(raw)
	if err != nil {
		return Meta{}, &refusal{name, badMeta, fmt.Sprintf("node %q: %v", name, err)}
	}
	return peer, checkCompatible(own, &peer, name)
}
