package keysync

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"kvca/cluster"
	"kvca/cmd/kvca/node/statedir"
	"kvca/internal/seal"
	"kvca/state"
	"kvca/state/keyring"
)

// Config describes this node.
type Config struct {
	Node string
	// Secret encrypts the frames. It must be the same on all nodes, and unknown to event agents.
	Secret []byte
	// State is where the keyring is saved. With nil it lasts only while some node runs.
	State *statedir.Dir
	// IsSeparate says that the node keeps its own keys, and must not use those that it had as a
	// member.
	IsSeparate bool
	// Shares says that the node exchanges its keyring with its peers, provided that the links are
	// secure.
	Shares bool
	// Apply gets each result of keyring.Replica.TakeChanges. Calls don't overlap, and there is none
	// while the keyring is empty. Its error names the entries that the node can't use.
	Apply  func(keyring.Contents) error
	Now    func() time.Time
	Logger *slog.Logger
}

// Service is safe for concurrent use.
type Service struct {
	cfg    Config
	sealer seal.Sealer
	host   *cluster.Host // nil without a cluster
	peerOf func(*cluster.Peer) *peerState
	wake   chan struct{}

	stateFile  string
	committing sync.Mutex // orders the commits, and guards journal; taken before mu
	journal    journal

	mu        sync.Mutex // guards what follows, and each peerState
	replica   *keyring.Replica
	committed commit
	// progress is closed and replaced whenever a peer confirms or loses its link.
	progress chan struct{}
	// isStarted says that the node has heard from its peers or has waited for them, and
	// hasHeardPeer that one has sent its keyring.
	isStarted, hasHeardPeer bool
}

// commit is a version of the replica that the node has applied.
type commit struct {
	sequence, digest uint64
	lastFile         string
	applyErr         error
	conflicts        keyring.Conflicts
	// saveErr says why it is not in the state directory, if there is one.
	saveErr error
}

// New loads the state directory, and fails if a file there can't be read completely. hasKeysFile
// says that ReadFile follows. Nothing is applied before Commit.
func New(cfg Config, hasKeysFile bool) (*Service, error) {
	s := &Service{cfg: cfg, sealer: seal.New(cfg.Secret), wake: make(chan struct{}, 1), progress: make(chan struct{}), stateFile: sharedFile}
	otherFile := separateFile
	if cfg.IsSeparate {
		s.stateFile, otherFile = otherFile, s.stateFile
	}
	var own, other stored
	var err error
	if cfg.State != nil {
		own, err = load(cfg.State, s.stateFile)
	}
	if cfg.State != nil && err == nil && hasKeysFile {
		other, err = load(cfg.State, otherFile)
	}
	if err != nil {
		return nil, err
	}
	s.replica = keyring.NewReplica(cfg.Node, own.entries, own.lastFile)
	s.replica.AdoptRevocations(other.entries)
	return s, nil
}

// change runs a function on the replica, and applies and saves the result. It returns the replica's
// sequence after the change.
func (s *Service) change(edit func(r *keyring.Replica, now time.Time)) (sequence uint64) {
	s.mu.Lock()
	edit(s.replica, s.cfg.Now())
	sequence = s.replica.Sequence()
	s.mu.Unlock()
	s.Commit()
	state.Wake(s.wake)
	return sequence
}

// ReadFile applies the node's keys file, at the start and after each edit. The change is active on
// this node when it returns.
func (s *Service) ReadFile(f *keyring.File) {
	s.change(func(r *keyring.Replica, now time.Time) {
		r.ReadFile(f, now)
		s.settle(now)
	})
}

// Start completes the start with what the peers know. Call it once the node has heard from them, or
// has waited for them.
func (s *Service) Start() {
	s.change(func(_ *keyring.Replica, now time.Time) {
		s.isStarted = true
		s.settle(now)
	})
}

// settle is keyring.Replica.Settle once the node has started. s.mu is held.
func (s *Service) settle(now time.Time) {
	if s.isStarted {
		s.replica.Settle(now, s.hasHeardPeer || !s.Shares())
	}
}

// Commit applies and saves the replica if it has changed, or if the state file is not current. It
// does not hold s.mu meanwhile, since a disk may be slow.
func (s *Service) Commit() {
	s.committing.Lock()
	defer s.committing.Unlock()
	isLost := s.journal.lines > 0 && !s.cfg.State.Has(s.stateFile)
	s.mu.Lock()
	before, next := s.committed, commit{sequence: s.replica.Sequence(), digest: s.replica.Digest(), lastFile: s.replica.LastFile()}
	isChanged := next.sequence != before.sequence || next.lastFile != before.lastFile
	if !isChanged && !isLost && before.saveErr == nil {
		s.mu.Unlock()
		return
	}
	contents := s.replica.TakeChanges()
	next.conflicts = s.replica.Conflicts()
	var changed []keyring.Entry
	if s.cfg.State != nil {
		changed = s.replica.Since(s.journal.since())
	}
	s.mu.Unlock()

	next.applyErr = before.applyErr
	if isChanged {
		next.applyErr = s.cfg.Apply(contents)
	}
	if s.cfg.State != nil {
		s.journal.add(changed, next.sequence)
		next.saveErr = s.cfg.State.Write(s.stateFile, s.journal.file(next.lastFile)...)
	}
	if next.saveErr != nil && before.saveErr == nil {
		s.cfg.Logger.Error("cannot save the keys in the state directory; trying again", "error", next.saveErr)
	}
	s.mu.Lock()
	s.committed = next
	s.mu.Unlock()
}

// retryEvery is how soon a failed save or a dropped frame is tried again.
const retryEvery = time.Second

// checkEvery is how soon a state file that was deleted is written again.
const checkEvery = 10 * time.Second

// Run commits what peers send, and sends them this node's changes, until ctx ends.
func (s *Service) Run(ctx context.Context) {
	defer s.Commit()
	for {
		s.mu.Lock()
		s.settle(s.cfg.Now())
		s.mu.Unlock()
		s.Commit()

		var retry <-chan time.Time
		s.mu.Lock()
		if !s.sendToPeers() || s.committed.saveErr != nil {
			retry = time.After(retryEvery)
		} else if s.cfg.State != nil {
			retry = time.After(checkEvery)
		}
		s.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-retry:
		}
	}
}

// isSaved reports whether the committed version is in the state directory. s.mu is held.
func (s *Service) isSaved() bool { return s.cfg.State != nil && s.committed.saveErr == nil }

// Faults are what is wrong with a node's keyring. The zero value is for nothing.
type Faults struct {
	// Unusable names the entries that Config.Apply could not use, and Unsaved says why the state
	// directory can't be written.
	Unusable, Unsaved error
	keyring.Conflicts
}

// Faults returns the present ones.
func (s *Service) Faults() (f Faults) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.Unusable, f.Unsaved, f.Conflicts = s.committed.applyErr, s.committed.saveErr, s.committed.conflicts
	return f
}

// IsEmpty reports whether the node has never had a tenant from a file, a peer or the state
// directory.
func (s *Service) IsEmpty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replica.Sequence() == 0
}
