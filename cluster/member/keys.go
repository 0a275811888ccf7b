package member

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/memberlist"
)

// KeySource gives the keys of gossip encryption, of 16, 24 or 32 bytes: the one to
// send with and all that are accepted. It is asked every second; a change rotates
// the keys.
type KeySource interface {
	GossipKeys() (primary []byte, all [][]byte)
}

// keys is the ring that memberlist uses and what is on it.
type keys struct {
	source KeySource
	ring   *memberlist.Keyring
	held   [][]byte // as on the ring: the primary first
}

// newKeys asks for the first keys; a nil source gives a nil keys: no encryption.
func newKeys(source KeySource) (*keys, error) {
	if source == nil {
		return nil, nil
	}
	k := &keys{source: source}
	want := k.current()
	if want == nil {
		return nil, errors.New("the source of gossip keys has no primary key: gossip would be sent unencrypted")
	}
	ring, err := memberlist.NewKeyring(want[1:], want[0])
	if err != nil {
		return nil, err
	}
	k.ring, k.held = ring, want
	return k, nil
}

// current gives the keys the source has now, the primary first; nil if it has none.
func (k *keys) current() [][]byte {
	primary, all := k.source.GossipKeys()
	if len(primary) == 0 {
		return nil
	}
	want := [][]byte{bytes.Clone(primary)}
	for _, key := range all {
		if !has(want, key) {
			want = append(want, bytes.Clone(key))
		}
	}
	return want
}

// rotate updates the ring from the source and reports whether it changed. A source without keys
// changes nothing, so gossip never falls back to clear text.
func (k *keys) rotate() (changed bool, err error) {
	if k == nil {
		return false, nil
	}
	want := k.current()
	if want == nil || slices.EqualFunc(want, k.held, bytes.Equal) {
		return false, nil
	}
	for _, key := range want {
		if err := k.ring.AddKey(key); err != nil {
			return false, err
		}
	}
	// Each UseKey moves its key to the front, which leaves the obsolete keys at the end. They must
	// be removed from the end: otherwise RemoveKey shifts keys in place while packets are being
	// decrypted.
	for _, key := range slices.Backward(keysToPromote(k.ring.GetKeys(), want)) {
		if err := k.ring.UseKey(key); err != nil {
			return false, err
		}
	}
	held := k.ring.GetKeys()
	for _, key := range slices.Backward(held[len(want):]) {
		if err := k.ring.RemoveKey(key); err != nil {
			return false, err
		}
	}
	k.held = want
	return true, nil
}

func has(keys [][]byte, key []byte) bool {
	return slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) })
}

// keysToPromote returns the fewest keys that must move to the front of ring so that it
// begins with want. Each of them is briefly the key that encrypts, so a key that was only
// appended must not be among them: peers may not have it yet.
func keysToPromote(ring, want [][]byte) [][]byte {
	rest := slices.Clone(ring)
	for i, key := range want {
		if slices.EqualFunc(rest[:len(want)-i], want[i:], bytes.Equal) {
			return want[:i]
		}
		rest = slices.DeleteFunc(rest, func(k []byte) bool { return bytes.Equal(k, key) })
	}
	return want
}

// sealStream encrypts a stream's message as memberlist does. Without keys it returns the message.
//
//	u8 encryptMsg | u32 length of the rest, big-endian | u8 version | nonce | AES-GCM of the message
func (k *keys) sealStream(message []byte, label string) ([]byte, error) {
	const version = 1
	if k == nil {
		return message, nil
	}
	block, err := aes.NewCipher(k.ring.GetPrimaryKey())
	if err != nil {
		return nil, fmt.Errorf("encrypt gossip: %w", err)
	}
	gcm, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		return nil, fmt.Errorf("encrypt gossip: %w", err)
	}
	head := binary.BigEndian.AppendUint32([]byte{encryptMsg}, uint32(1+gcm.Overhead()+len(message)))
	authenticated := slices.Concat(head, []byte(label))
	return gcm.Seal(append(head, version), nil, message, authenticated), nil
}
