package keysync

import (
	"context"
	"slices"
	"time"

	"kvca/state/keyring"
)

// confirmTimeout is how long a command waits for the peers.
const confirmTimeout = 3 * time.Second

// Confirmation says which nodes have a change. Its JSON form is part of the admin API.
type Confirmation struct {
	// Confirmed have applied it, and Saved are the ones that have it in a state directory.
	Confirmed []string `json:"confirmed"`
	Saved     []string `json:"saved"`
	// Unconfirmed have not responded in time. They get the change when they are reached.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
	// Separate don't take part in the keyring: they keep their own keys, or their links are not
	// secure.
	Separate []string `json:"separate,omitempty"`
}

// Key returns a key's value whether or not it is revoked, and "" for an unknown key.
func (s *Service) Key(hash string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replica.Key(hash)
}

// RevokedKeys yields the hash and the value of each revoked key. The loop must not call the
// service.
func (s *Service) RevokedKeys(yield func(hash, value string) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replica.RevokedKeys()(yield)
}

// RevokeUnlisted is keyring.Replica.RevokeUnlisted.
func (s *Service) RevokeUnlisted(hashes []string) {
	s.change(func(r *keyring.Replica, now time.Time) { r.RevokeUnlisted(hashes, now) })
}

// CanSave reports whether this node or a linked one has a working state directory.
func (s *Service) CanSave() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isSaved() || slices.ContainsFunc(s.peers(), func(p *peerState) bool { return p.isSaved })
}

// AddKey adds a key on all nodes. It waits until they have confirmed that, for three seconds at
// most.
func (s *Service) AddKey(ctx context.Context, hash, value string) Confirmation {
	return s.awaitPeers(ctx, s.change(func(r *keyring.Replica, now time.Time) { r.AddKey(hash, value, now) }))
}

// Revoke is like AddKey, and revokes a key.
func (s *Service) Revoke(ctx context.Context, hash string) Confirmation {
	return s.awaitPeers(ctx, s.change(func(r *keyring.Replica, now time.Time) { r.Revoke(hash, now) }))
}

// Restore is like AddKey, and ends a key's revocation.
func (s *Service) Restore(ctx context.Context, hash string) Confirmation {
	return s.awaitPeers(ctx, s.change(func(r *keyring.Replica, _ time.Time) { r.Restore(hash) }))
}

func (s *Service) awaitPeers(ctx context.Context, sequence uint64) Confirmation {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	for {
		s.mu.Lock()
		c, isPending := s.confirmationOf(sequence)
		progress := s.progress
		s.mu.Unlock()
		if !isPending || ctx.Err() != nil {
			return c
		}
		select {
		case <-progress:
		case <-ctx.Done():
		}
	}
}

// confirmationOf also reports whether a linked peer has yet to confirm. s.mu is held.
func (s *Service) confirmationOf(sequence uint64) (c Confirmation, isPending bool) {
	c.Saved = []string{}
	confirm := func(node string, isSaved bool) {
		c.Confirmed = append(c.Confirmed, node)
		if isSaved {
			c.Saved = append(c.Saved, node)
		}
	}
	confirm(s.cfg.Node, s.isSaved())
	for _, p := range s.peers() {
		switch {
		case !s.Shares(), p.sharing == separate:
			c.Separate = append(c.Separate, p.Name())
		case p.confirmed >= sequence:
			confirm(p.Name(), p.isSaved)
		default:
			c.Unconfirmed = append(c.Unconfirmed, p.Name())
			isPending = isPending || p.Linked()
		}
	}
	slices.Sort(c.Confirmed)
	slices.Sort(c.Saved)
	return c, isPending
}

// noteProgress wakes the commands that wait. s.mu is held.
func (s *Service) noteProgress() {
	close(s.progress)
	s.progress = make(chan struct{})
}
