package settingsync

import (
	"cmp"
	"strings"
)

// Kind names one of the documents that nodes pass on.
type Kind uint8

const (
	// Settings are the values of the options that a node may learn.
	Settings Kind = iota
	// Tenants are those of a keys file, with their salts and the hashes of their keys. They pass only over secure links, and encrypted.
	Tenants

	kinds = 2
)

// Rank says how much a node's own documents count. The lowest wins.
type Rank uint8

const (
	// Configured is a node with backends of its own that learns nothing.
	Configured Rank = iota
	// LearnsWithBackends is a node with backends of its own under --learn-settings.
	LearnsWithBackends
	// Joined is a node without backends of its own. Its values are usually exceptions for that node.
	Joined
)

// version describes a document in an offer.
type version struct {
	// Digest is the SHA-256 of the document in hex, and Bytes its length.
	Digest string `json:"digest"`
	Bytes  int    `json:"bytes"`
	// Source is the node that has the document from its own flags and files. Boot is when that node started, in Unix nanoseconds.
	Source string `json:"source"`
	Boot   uint64 `json:"boot"`
	Rank   Rank   `json:"rank"`
	// Stamp orders copies. It is when the source put the document in force, in Unix milliseconds, or just after the stamp of the
	// document that the holder had before.
	Stamp int64 `json:"stamp"`
	// IsOriginal says that the holder is the source. Any other holder has a copy.
	IsOriginal bool `json:"original,omitempty"`
}

// isBetter reports whether a node should rather follow v than other. All nodes that see the same versions choose the same.
func (v *version) isBetter(other *version) bool {
	switch {
	case v.Rank != other.Rank:
		return v.Rank < other.Rank
	case v.IsOriginal != other.IsOriginal:
		return v.IsOriginal
	case v.IsOriginal: // a source that starts changes nothing
		return cmp.Or(cmp.Compare(v.Boot, other.Boot), strings.Compare(v.Source, other.Source)) < 0
	}
	return cmp.Or(cmp.Compare(other.Stamp, v.Stamp), strings.Compare(v.Digest, other.Digest), strings.Compare(v.Source, other.Source)) < 0
}

// after returns v as a node holds it that has held before, which may be nil. The stamp never falls, so the last document that a live
// source has given wins over the copies of nodes that have missed it.
func (v version) after(before *version) version {
	switch {
	case before == nil || !v.IsOriginal:
	case before.Digest == v.Digest:
		v.Stamp = max(v.Stamp, before.Stamp)
	default:
		v.Stamp = max(v.Stamp, before.Stamp+1)
	}
	return v
}
