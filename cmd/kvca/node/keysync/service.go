package keysync

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"kvca/cluster"
	"kvca/internal/seal"
	"kvca/state"
	"kvca/state/keyring"
)

// Config describes this node.
type Config struct {
	Node string
	// Secret encrypts the frames. It must be the same on all nodes, and unknown to event agents.
	Secret []byte
	// StateDir is where the keyring is saved. With "" it lasts only while some node runs.
	StateDir string
	// Shares says that the node exchanges its keyring with its peers, provided that the links are secure.
	Shares bool
	// Apply makes the contents the node's tenants and keys. Calls don't overlap, and there is none while the keyring is empty.
	// Its error names the entries that the node can't use.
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

	committing sync.Mutex // orders the commits, and guards store; taken before mu
	store      *store     // nil without a state directory

	mu        sync.Mutex // guards what follows, and each peerState
	replica   *keyring.Replica
	committed commit
	// progress is closed and replaced whenever a peer confirms or loses its link.
	progress chan struct{}
	// isStarted says that the node has heard its peers or has waited for them, and hasHeardPeer that one has sent its keyring.
	isStarted, hasHeardPeer bool
	// lastLinkDown is when a peer was last lost.
	lastLinkDown time.Time
}

// commit is a version of the replica that the node has applied.
type commit struct {
	sequence, digest uint64
	applyErr         error
	conflicts        keyring.Conflicts
	// saveErr says why it is not in the state directory, if there is one.
	saveErr error
}

// New loads the state directory. A damaged or missing file is no error, but a directory that another node uses is. Nothing is applied
// before Commit. The caller must call Close.
func New(cfg Config) (*Service, error) {
	s := &Service{cfg: cfg, sealer: seal.New(cfg.Secret), wake: make(chan struct{}, 1), replica: keyring.NewReplica(cfg.Node), progress: make(chan struct{})}
	if cfg.StateDir == "" {
		return s, nil
	}
	s.store = &store{directory: cfg.StateDir}
	if err := s.store.lock(); err != nil {
		return nil, err
	}
	entries, err := s.store.load()
	if err != nil {
		cfg.Logger.Error("the state file is damaged, so keys that it has revoked may work again until the node reaches a peer: check kvca key list",
			"file", s.store.path(damagedFile), "intact_entries", len(entries), "error", err)
	}
	s.replica.Merge(entries, cfg.Now())
	return s, nil
}

// Close lets another node use the state directory.
func (s *Service) Close() {
	if s.store != nil && s.store.locked != nil {
		s.store.locked.Close()
	}
}

// change runs a function on the replica, and applies and saves the result. It returns the replica's sequence behind the change.
func (s *Service) change(edit func(r *keyring.Replica, now time.Time)) (sequence uint64) {
	s.mu.Lock()
	edit(s.replica, s.cfg.Now())
	sequence = s.replica.Sequence()
	s.mu.Unlock()
	s.Commit()
	state.Wake(s.wake)
	return sequence
}

// ReadFile takes the node's keys file, at the start and after each edit. The change is active on this node when it returns.
func (s *Service) ReadFile(f *keyring.File) {
	s.change(func(r *keyring.Replica, now time.Time) {
		r.ReadFile(f, now)
		s.settle(now)
	})
}

// Start applies what was changed in the keys file while the node was stopped. Call it once the node has heard its peers, or has waited
// for them.
func (s *Service) Start() {
	s.change(func(_ *keyring.Replica, now time.Time) {
		s.isStarted = true
		s.settle(now)
	})
}

// predecessorGrace is how long a node must be gone before a new node's file replaces its own. A restart takes less.
const predecessorGrace = 10 * time.Second

// settle judges the file of the start as soon as the node can know its previous one. s.mu is held.
func (s *Service) settle(now time.Time) {
	if !s.isStarted || s.Shares() && !s.hasHeardPeer && !s.replica.KnowsOwnFile() {
		return
	}
	s.replica.Settle(now)
	if s.replica.HasPredecessor() && now.Sub(s.lastLinkDown) >= predecessorGrace {
		s.replica.ReplacePredecessor(s.runningPeers(), now)
	}
}

// Commit applies and saves the replica if it has changed, or if the last save has failed. Both may take 0.1 s for a full keyring, so it
// does not hold s.mu meanwhile.
func (s *Service) Commit() {
	s.committing.Lock()
	defer s.committing.Unlock()
	s.mu.Lock()
	before, next := s.committed, commit{sequence: s.replica.Sequence(), digest: s.replica.Digest()}
	if next.sequence == before.sequence && before.saveErr == nil {
		s.mu.Unlock()
		return
	}
	contents, entries := s.replica.Active(), s.replica.Stored()
	next.conflicts = s.replica.Conflicts()
	s.mu.Unlock()

	next.applyErr = before.applyErr
	if next.sequence != before.sequence {
		next.applyErr = s.cfg.Apply(contents)
	}
	if s.store != nil {
		next.saveErr = s.store.save(entries)
	}
	if next.saveErr != nil && before.saveErr == nil {
		s.cfg.Logger.Error("cannot save the keys in the state directory; trying again", "directory", s.cfg.StateDir, "error", next.saveErr)
	}
	s.mu.Lock()
	s.committed = next
	s.mu.Unlock()
}

// retryEvery is how soon a failed save or a dropped frame is tried again.
const retryEvery = time.Second

// Run commits what peers send, and sends them this node's changes, until ctx ends.
func (s *Service) Run(ctx context.Context) {
	for {
		s.mu.Lock()
		s.settle(s.cfg.Now())
		s.mu.Unlock()
		s.Commit()

		var retry <-chan time.Time
		s.mu.Lock()
		if !s.sendToPeers() || s.committed.saveErr != nil || s.replica.HasPredecessor() {
			retry = time.After(retryEvery)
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
func (s *Service) isSaved() bool { return s.store != nil && s.committed.saveErr == nil }

// Faults are what is wrong with a node's keyring. The zero value is for nothing.
type Faults struct {
	// Unusable names the entries that Config.Apply could not use, and Unsaved says why the state directory can't be written.
	Unusable, Unsaved error
	// DamagedFile is the path of a damaged state file, until an operator removes it.
	DamagedFile string
	keyring.Conflicts
}

// Faults returns the present ones.
func (s *Service) Faults() (f Faults) {
	if s.store != nil && s.store.hasDamagedFile() {
		f.DamagedFile = s.store.path(damagedFile)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	f.Unusable, f.Unsaved, f.Conflicts = s.committed.applyErr, s.committed.saveErr, s.committed.conflicts
	return f
}

// IsEmpty reports whether the node has never had a tenant from a file, a peer or the state directory.
func (s *Service) IsEmpty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replica.Sequence() == 0
}
