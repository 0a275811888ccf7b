package wire

import (
	"time"
)

// Kinds of frames. A node skips kinds that it does not know.
const (
	// Reserve asks the owner of the candidates for a reservation.
	Reserve byte = 1 + iota
	// Granted answers Reserve: the request is booked.
	Granted
	// Refused answers Reserve: nothing is booked.
	Refused
	// Changes sends an owner the state changes of reservations.
	Changes
	// HeldSet lists all of the sender's reservations on the receiver's backends.
	HeldSet
	// Subtotals broadcasts the sender's load on each backend.
	Subtotals
	// Ages broadcasts the age of the oldest location in each full mirror.
	Ages
	// Delta carries the sender's changes to the block map.
	Delta
	// Ack names the last delta that the sender has applied.
	Ack
	// Digest summarizes the sender's block map and requests the locations that differ.
	Digest
	// Page answers Digest with locations.
	Page
	// PageEnd ends the answer to Digest.
	PageEnd
	// PageAck reports how many bytes of pages the sender has applied.
	PageAck
	// Roster lists the sender's backends and their health.
	Roster
	// Facts carries facts (see package member) over the link.
	Facts
	// KVOffer announces a source of the KV index and its state.
	KVOffer
	// KVWant subscribes to an offered source, or unsubscribes.
	KVWant
	// KVPart carries blocks of a source: a page of a copy, or changes.
	KVPart
	// KVAck names the last part that the sender has applied.
	KVAck
	// AgentOffer announces a source that an agent reads. KVWant answers it.
	AgentOffer
	// AgentPart carries an engine's events from an agent. KVAck answers it.
	AgentPart
	// QuotaAsk asks the owner of a key for a part of its limit.
	QuotaAsk
	// QuotaGrant answers QuotaAsk, or tells a holder that slots are scarce.
	QuotaGrant
	// QuotaHeld reports the quota that the sender holds for the receiver's keys.
	QuotaHeld
	// QueueMessage carries a message of the shared queue; see state/queuemsg.
	QueueMessage
	// Sessions lists the last turns of sessions. It goes only to peers that share locations.
	Sessions
	// RelayOffer says that the sender passes updates on to all members. Only nodes of 0.2.0 send
	// this and the next two kinds.
	RelayOffer
	// Relay has the kind and body of a Delta, Subtotals or Sessions frame, to apply and to pass on.
	Relay
	// RelayedSubtotals has the Subtotals of a third node.
	RelayedSubtotals
	// Claim asks a prompt's home node whether another request is placing that prompt.
	Claim
	// Claimed answers Claim.
	Claimed
	// TrafficQuery asks for the receiver's recent traffic, for the dashboard.
	TrafficQuery
	// TrafficReport answers TrafficQuery.
	TrafficReport
	// CacheSizes lists the sizes of caches that answers have shown.
	CacheSizes
	// RecordQuery asks for the receiver's latest requests, for `kvca record`.
	RecordQuery
	// RecordBatch answers RecordQuery.
	RecordBatch
	// Places lists the places that sessions have in the backends' caches, or wait for.
	Places
	// Ranks lists which data-parallel ranks have computed a prefix.
	Ranks
	// SlotUsage carries the queue's message of that name, which earlier nodes would take for a malformed QueueMessage.
	SlotUsage
	// UserSeen carries the queue's message of that name, for the same reason.
	UserSeen
	// Observation has what one probe of an engine has found. It goes only to peers with link.Observations.
	Observation
	// SettingsOffer names the settings and tenants that the sender has. It goes only to peers with link.SharedSettings.
	SettingsOffer
	// SettingsWant asks for a part of what SettingsOffer has named.
	SettingsWant
	// SettingsPart answers SettingsWant.
	SettingsPart
)

// RelayTerms is the body of a RelayOffer frame.
type RelayTerms struct {
	// Members identifies the set of nodes that the relay reaches.
	Members uint64
	// WantsLoads asks for complete subtotals, which repair lost ones.
	WantsLoads bool
	// Lag is how long the relay's latest delta took to the slowest peer.
	Lag time.Duration
}

// AppendRelayTerms appends a RelayOffer frame's body.
func AppendRelayTerms(b []byte, t RelayTerms) []byte {
	return appendAmount(append(appendU64(b, t.Members), flag(t.WantsLoads, 1)), int64(t.Lag))
}

// RelayTerms reads a RelayOffer frame. It caps the lag at an hour.
func (r *Reader) RelayTerms() RelayTerms {
	return RelayTerms{Members: r.U64(), WantsLoads: r.U8()&1 != 0, Lag: min(time.Duration(r.Amount()), time.Hour)}
}

// AppendOrigin appends the start of a RelayedSubtotals frame: the process whose Subtotals follow.
func AppendOrigin(b []byte, node string, boot uint64) []byte {
	return appendU64(AppendBytes(b, []byte(node)), boot)
}

// Origin reads the start of a RelayedSubtotals frame.
func (r *Reader) Origin() (node string, boot uint64) { return string(r.Bytes()), r.U64() }
