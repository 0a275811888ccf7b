package tenant

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"kvca/state/quota"
)

// Tenant is one customer of the gateway, with its permissions and limits. It is immutable; a reload
// creates new ones.
type Tenant struct {
	// Name names the tenant in logs and metrics. It comes from the keys file, so that no client
	// makes up labels.
	Name string

	// Models are the models the tenant may use: names, or prefixes ending in *. An empty list
	// allows all models.
	Models []string

	// CacheSalt separates the tenant's prompts from other tenants' in the engines' caches; "" for
	// none. It is a secret, because it allows probing the cache.
	CacheSalt string

	// Class is the tenant's priority class in the queue: 0 comes first, and 9 last. Default 5.
	Class int

	// TimePerToken is the tenant's goal for the time between two tokens of a response, from 1 ms to
	// 10 s. Under --max-active auto, work of a lower priority slows its responses no further than
	// that. 0 means no goal.
	TimePerToken time.Duration

	// QueueWait is how long the tenant's requests may wait in the queue, from 1 ms to an hour. With
	// 0, --queue-wait applies.
	QueueWait time.Duration

	// ClientTimeout is how long the tenant's clients, and all proxies in between, wait for a first
	// token, from a second to a day. --session-wait auto queues their turns for a part of that.
	// With 0, --client-timeout applies.
	ClientTimeout time.Duration

	// Priority is what X-Gateway-Priority says to the engine, where that is
	// switched on: 0 or 100.
	Priority int

	// Weight is the tenant's share of the slots, relative to other tenants of its priority class: 2
	// gets twice the time of 1. Default 1.
	Weight float64

	// ReservedPercent is the part of the slots of each of the tenant's models that other tenants
	// can't take. Those slots are idle while it does not use them. Default 0.
	ReservedPercent float64

	// Limits apply to the tenant as a whole.
	Limits quota.Limit

	// PerModel are limits of single models, by one of the model's names. They apply in addition to
	// Limits.
	PerModel map[string]quota.Limit

	// PerUser are the limits of each Person of the tenant. They apply in addition to the other
	// limits.
	PerUser quota.Limit

	// CachedTokenWeights has what a cached token counts for, from 0 to 1: in Limits under the name
	// "", in PerUser under perUserName, and in PerModel under its names. Limits without a weight
	// have the tenant's, and the default is 1.
	CachedTokenWeights map[string]float64

	// Trusted says whether the tenant's requests may have fields that steer the engine.
	Trusted bool

	// These say that the file has its TimePerToken, and its ClientTimeout, as a bare number.
	goalLacksUnit, timeoutLacksUnit bool
}

// perUserName stands for Tenant.PerUser in Tenant.CachedTokenWeights. Tenant.PerModel can't have
// this name.
const perUserName = "*"

// Allows reports whether the tenant may use the model.
func (t *Tenant) Allows(model string) bool {
	if len(t.Models) == 0 {
		return true
	}
	for _, allowed := range t.Models {
		prefix, open := strings.CutSuffix(allowed, "*")
		if allowed == model || open && strings.HasPrefix(model, prefix) {
			return true
		}
	}
	return false
}

const (
	// hashPrefix names the hash function in the file, so that another can be added.
	hashPrefix = "sha256:"
	// MaxKeyBytes bounds a client's key.
	MaxKeyBytes = 256
	// MaxNoteBytes bounds the note on a key.
	MaxNoteBytes = 200
	keyPrefix    = "kvca-"
	keyBytes     = 32
)

// digest is the hash of a key.
type digest [sha256.Size]byte

// key is one key's entry in the file.
type key struct {
	digest  digest
	tenant  *Tenant
	expires time.Time // zero: never
	note    string
	line    int // of the keys file; 0 for a key from a peer
	// knownFingerprint is set on first use. It is nil for a key that is in no snapshot.
	knownFingerprint *atomic.Pointer[string]
}

// NewKey returns a random key, and its hash for the keys file.
func NewKey() (plain, hash string) {
	var chance [keyBytes]byte
	rand.Read(chance[:]) // never fails: the runtime ends the program first
	plain = keyPrefix + base64.RawURLEncoding.EncodeToString(chance[:])
	return plain, Hash(plain)
}

// Hash returns the form in which the keys file stores a key.
func Hash(plain string) string {
	sum := sha256.Sum256([]byte(plain))
	return hashPrefix + hex.EncodeToString(sum[:])
}

// ValidateKeyFormat returns an error if clients can't send the key in a header. The error never
// shows the key.
func ValidateKeyFormat(plain string) error {
	if len(plain) == 0 || len(plain) > MaxKeyBytes {
		return fmt.Errorf("the key has %d bytes: want 1 to %d", len(plain), MaxKeyBytes)
	}
	if strings.IndexFunc(plain, func(r rune) bool { return r <= ' ' || r >= 0x7f }) >= 0 {
		return errors.New("the key contains a space, a control character or one beyond ASCII: headers can't carry it; want letters, digits and punctuation")
	}
	return nil
}

// parseHash parses a hash. Its errors never show the text, which may be a key pasted by mistake.
func parseHash(text string) (digest, error) {
	var d digest
	digits, ok := strings.CutPrefix(text, hashPrefix)
	if !ok {
		return d, errors.New("is not a hash, and keys don't belong in this file: want sha256: and 64 hex digits, as `kvca key --hash` prints them for the key on its standard input")
	}
	if len(digits) != 2*len(d) {
		return d, fmt.Errorf("has %d characters after sha256:, want 64 hex digits", len(digits))
	}
	if _, err := hex.Decode(d[:], []byte(digits)); err != nil {
		return d, errors.New("has other characters than hex digits after sha256:, want 64 of them")
	}
	return d, nil
}

// digestOf hashes a client's key without an allocation. It must have at most
// MaxKeyBytes.
func digestOf(plain string) digest {
	var buffer [MaxKeyBytes]byte
	n := copy(buffer[:], plain)
	return sha256.Sum256(buffer[:n])
}

// matches compares two hashes in constant time.
func (k *key) matches(d *digest) bool { return subtle.ConstantTimeCompare(k.digest[:], d[:]) == 1 }

// expired reports whether the key has expired.
func (k *key) expired(now time.Time) bool { return !k.expires.IsZero() && !now.Before(k.expires) }

// endingBy returns the key if it expires by then, or if that time is zero. Otherwise it returns a
// copy that does.
func (k *key) endingBy(expires time.Time) *key {
	if expires.IsZero() || k.expired(expires) {
		return k
	}
	sooner := *k
	sooner.expires = expires
	return &sooner
}

// level is lower for a more important tenant: one of a lower class, or one with a reserve in the
// same class. A nil tenant has the default class.
func (t *Tenant) level() int {
	switch {
	case t == nil:
		return 2*defaultClass + 1
	case t.ReservedPercent > 0:
		return 2 * t.Class
	}
	return 2*t.Class + 1
}
