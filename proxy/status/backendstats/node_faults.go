package backendstats

import (
	"time"

	"kvca/internal/logbuffer"
)

// NodeFaults is what is wrong with one node's own certificates, logs, queue and keys. The zero
// value is nothing. Its JSON form is part of the peer protocol.
type NodeFaults struct {
	// Certificates has those that are invalid, or soon will be.
	Certificates []CertificateFault `json:"certificates,omitempty"`
	// AccessLog and Log count lost lines, and Traces lost spans.
	AccessLog logbuffer.Loss `json:"access_log,omitzero"`
	Log       logbuffer.Loss `json:"log,omitzero"`
	Traces    logbuffer.Loss `json:"traces,omitzero"`
	// QueueFallback is set while the node stays outside the shared queue.
	QueueFallback QueueFallback `json:"queue_fallback,omitzero"`
	Keys          KeyFaults     `json:"keys,omitzero"`
}

// KeyFaults is what is wrong with a node's copy of the cluster's tenants and keys.
type KeyFaults struct {
	// Unusable is the first fault of the entries that the node can't use.
	Unusable string `json:"unusable,omitempty"`
	// Unsaved says why it can't write its state directory.
	Unsaved string `json:"unsaved,omitempty"`
	// These list keyring.Conflicts in words: the fingerprints of keys that work although the node's
	// file lacks them, the fingerprints of revoked keys that were added to the file without effect,
	// and tenants with other settings.
	StillValid   string `json:"still_valid,omitempty"`
	StillRevoked string `json:"still_revoked,omitempty"`
	OtherTenants string `json:"other_tenants,omitempty"`
}

// QueueFallback says why a node admits its own waiting requests. It has the fields of
// queue.Fallback.
type QueueFallback struct {
	Scheduler string `json:"scheduler"`
	IsSilent  bool   `json:"silent,omitempty"`
}

// CertificateFault is a certificate that needs attention, as its own node's clock sees it.
type CertificateFault struct {
	// Flag names its file, such as --tls-cert.
	Flag string `json:"flag"`
	// Time is when it expires or has expired. With IsEarly, it is when it becomes valid.
	Time time.Time `json:"time"`
	// IsExpired and IsEarly are both false for one that expires soon.
	IsExpired bool `json:"expired,omitempty"`
	IsEarly   bool `json:"early,omitempty"`
}

// maxCertificates bounds the certificates of one peer. A node has four flags for certificates.
const maxCertificates = 16

// NodeFaults returns the faults of this node, which has that name, and of its peers, by their
// names.
func (t *Tracker) NodeFaults(node string, own NodeFaults) map[string]NodeFaults {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := map[string]NodeFaults{node: own}
	for peer, faults := range t.nodeFaults {
		faults.Certificates = faults.Certificates[:min(len(faults.Certificates), maxCertificates)]
		all[peer] = faults
	}
	return all
}
