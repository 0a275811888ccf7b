// Package queuemsg defines the messages of the queue that nodes share. Each pool of backends has
// one scheduler, a node that knows the waiters of all nodes and decides which is next.
//
// A node registers each waiter with the scheduler (Wait) and withdraws it if it gives up (Leave).
// The scheduler admits it (Admit). The node reports when the request is booked (Started) and when
// it ends (Finished), each after the load update that shows it. The scheduler broadcasts whether a
// pool has waiters (QueueNonEmpty, QueueEmpty), so that new requests do not overtake them.
//
// Each node broadcasts once a second how many slots its tenants hold (SlotUsage). While that decides who is
// next, it also tells the scheduler of each change, before the load update that shows a slot as free.
//
// QueueNonEmpty and Admit have a fingerprint of the engines that the scheduler can use. A node with another one asks for them (AskEngines,
// ListEngines), and then keeps telling which of them it can't use (LackEngines).
//
// Any message may be lost. If the scheduler is silent for a second, a node schedules its own
// waiters.
package queuemsg

import (
	"time"

	"kvca/state"
)

// Op is the type of a message.
type Op uint8

// The values are part of the peer protocol.
const (
	// Wait registers a waiter with the scheduler.
	Wait Op = 1 + iota
	// Leave withdraws a waiter, even if it was admitted meanwhile.
	Leave
	// Started reports that an admitted request shows in the loads, or never will.
	Started
	// Finished says that a request of the pool has ended.
	Finished
	// Admit admits a waiter.
	Admit
	// Decline refuses to schedule the pool.
	Decline
	// QueueNonEmpty is broadcast periodically while the pool has waiters.
	QueueNonEmpty
	// QueueEmpty is broadcast when the last waiter has gone.
	QueueEmpty
	// SlotUsage reports the sender's use of the group of pools that Message.Pool names.
	SlotUsage
	// UserSeen is broadcast when Message.User has sent a request to the group that Message.Pool names.
	UserSeen
	// AskEngines asks a scheduler for ListEngines.
	AskEngines
	// ListEngines has the sender's Engines of the pool, and their Fingerprint.
	ListEngines
	// LackEngines keeps the sender's waiters in the pool off the engines of Engines.Down, for a few seconds.
	LackEngines
	// UserLoads is broadcast while the group that Message.Pool names is congested.
	UserLoads
)

// Known reports whether this version has the Op.
func (o Op) Known() bool { return o >= Wait && o <= UserLoads }

// MaxName bounds the name of a pool or of a tenant in a message, in bytes.
const MaxName = 1024

// Message is one message between a node and a scheduler.
type Message struct {
	Op Op
	// Pool names the pool of backends.
	Pool string
	// ID is the waiter's number on its node, for Wait, Leave, Admit and Started.
	ID uint64

	// The remaining fields describe the waiter, for Wait; Admit has its Tenant. Class 0 is first. Waited and Left
	// are its elapsed and remaining time.
	Tenant       string
	Class        uint8
	Weight       float64
	Waited, Left time.Duration
	// HeadStart moves the waiter ahead of its tenant's others.
	HeadStart time.Duration
	// Size is how much room the waiter needs, in a unit of its pool's.
	Size int64
	// Leased says that the waiter's slot will show in SlotUsage.
	Leased bool
	// Overdue says that the client would probably leave before the end of its answer. That puts the waiter behind its tenant's others.
	Overdue bool
	// Need is set under --max-active auto. Urgent, for Admit, lets such a waiter use the headroom: the part of an engine that its class
	// otherwise leaves free for earlier classes.
	Need   Need
	Urgent bool
	// User is a hash of the name of the tenant's end user, or 0.
	User uint64
	// Person, for Wait, stands for the request's API key or for the person whom a proxy has named.
	Person uint64
	// Demand, for Wait, completes the Need. Grant, for Admit, names the backends that have room; without one, the waiter's
	// node has to find room itself.
	Demand *Demand
	Grant  *[]GrantedEngine
	// Limit, for Wait, is the kind of its limit. Only a scheduler with the same kind accepts the
	// waiter. Fingerprint stands for the scheduler's Engines.Usable, for QueueNonEmpty, Admit and ListEngines.
	Limit       Limit
	Fingerprint uint64
	// Engines is for ListEngines and LackEngines.
	Engines *Engines
	// GroupModel is the model after which the sender names the pool's group, for Wait, Admit and QueueNonEmpty. For the last two, Left is
	// how long that name holds.
	GroupModel string

	// Usage is for SlotUsage only.
	Usage *Usage
	// Users is for UserLoads only.
	Users *UserReport
}

// Limit is a kind of limit under which requests wait.
type Limit uint8

// The values are part of the peer protocol.
const (
	// SlotLimit is --max-active with a number.
	SlotLimit Limit = 1 + iota
	// AutoLimit is --max-active auto.
	AutoLimit
	// PlaceLimit is --session-wait.
	PlaceLimit
)

// MaxEngines bounds each list of Engines. It is the most backends that a node can have.
const MaxEngines = state.MaxBackends

// Engines are the backends of a pool at one node, each as ring.Key of its ID, in no order.
type Engines struct {
	// Usable are those to which the node would send a request, and Down the others.
	Usable, Down []uint64
}

// Need is the size of a waiter, as package kvca/router/queue/room has it.
type Need struct {
	// Units is how many slots its lease holds, at most MaxRequests. With 0 the other fields are not sent.
	Units int
	// Prompt is the KV memory for its prompt, and Answer what is kept free for its answer. Prefill is the uncached part of the prompt.
	Prompt, Answer, Prefill int64
	// Priority is a room.Priority: where its class stands among those on the same engines.
	Priority uint8
	// Sequences counts its choices or inputs. 0 stands for one.
	Sequences int64
}

// The bounds on the lists of a message.
const (
	MaxHomes    = 8
	MaxPrefixes = 2
	MaxGranted  = 4096
)

// Demand says how a waiter's need differs between backends, as package kvca/router/queue/admission has it.
type Demand struct {
	// Prompt and Prefill come from its Need on a backend that is no home and runs none of the prefixes.
	Prompt, Prefill int64
	// Length measures its whole prompt, in bytes of CBR. Prompt is memory, and may be far more or less.
	Length   int64
	Homes    []Home
	Prefixes []Prefix
	// MaySplit says that a prefill engine could compute the prompt.
	MaySplit bool
	// IsAgent says that the request is an agent's turn.
	IsAgent bool
}

// Home is a backend on which a request starts sooner than on others, since it has the prompt cached or the model loaded.
type Home struct {
	// Key is ring.Key of the backend's ID.
	Key uint64
	// Prefill is what is left to compute there, in bytes of CBR.
	Prefill int64
	// Saves is the time that is worth waiting for it.
	Saves time.Duration
}

// Prefix is a beginning of the prompt that other requests may keep in an engine's memory.
type Prefix struct {
	// Hash is its last block's hash, and Bytes its length in CBR.
	Hash  uint64
	Bytes int64
}

// GrantedEngine is a backend that has room for an admitted request.
type GrantedEngine struct {
	// Key is ring.Key of the backend's ID.
	Key uint64
	// Limit is the number of the gateway's requests at which the backend's owner refuses this one. 0 is no limit.
	Limit int
}

// MaxRequests bounds the counts of a TenantUsage.
const MaxRequests = 1 << 24

// Usage is what one node's tenants have of a group's slots.
type Usage struct {
	// Whole says that tenants which are not listed have nothing. Otherwise the report changes only the
	// listed ones' Held.
	Whole   bool
	Tenants []TenantUsage
}

// TenantUsage counts a tenant's requests that hold a slot, and those that wait for one. Under --max-active auto,
// Held counts the requests' Need.Units.
type TenantUsage struct {
	Tenant        string
	Held, Waiting int
}

// MaxUserLoads bounds UserReport.Users.
const MaxUserLoads = 64

// UserReport is one node's view of a group's users. Package kvca/router/queue/fairness explains the terms.
type UserReport struct {
	IsCongested, IsContested bool
	Users                    []UserLoad
}

// UserLoad is one user's use of a group.
type UserLoad struct {
	ID    uint64
	Class uint8
	// Weight is the tenant's, or 0 for an entry that stands for many users.
	Weight float64
	// Requests counts the open requests, and Load is their expected work. Work is what engines have recently done for
	// the user, or are doing. Both are in prompt tokens, divided by the weight.
	Requests   int
	Load, Work int64
	// Streams is about the number of streams in the last 30 s, not counting the time with open requests.
	Streams float64
}
