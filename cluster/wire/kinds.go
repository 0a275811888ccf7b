package wire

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
	// QuotaGrant answers QuotaAsk, or notifies a holder that permits are scarce.
	QuotaGrant
	// QuotaHeld reports the quota that the sender holds for the receiver's keys.
	QuotaHeld
	// QueueMessage carries a message of the shared queue; see state/queuemsg.
	QueueMessage
	// Sessions lists the last turns of sessions. It goes only to peers that share locations.
	Sessions
	// Three numbers are not in use.
	_
	_
	_
	// Claim asks a prompt's home node whether another request is placing that prompt.
	Claim
	// Claimed answers Claim.
	Claimed
	// TrafficQuery carries a Query.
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
	// SlotUsage carries the queue's message of that name.
	SlotUsage
	// UserSeen carries the queue's message of that name.
	UserSeen
	// Observation has what one probe of an engine has found.
	Observation
	// SettingsOffer names the settings that the sender has.
	SettingsOffer
	// SettingsWant asks for a part of what SettingsOffer has named.
	SettingsWant
	// SettingsPart answers SettingsWant.
	SettingsPart
	// Keys carries changes of the cluster's tenants and API keys, or acknowledges them.
	Keys
	// UserLoads carries the queue's message of that name.
	UserLoads
)
