package feed

// Reason is why a source was reset.
type Reason string

// The reasons, a closed set, as status and metrics name them.
const (
	ResetGap     Reason = "gap"     // batches are missing and can't be replayed
	ResetRestart Reason = "restart" // another process publishes, or can't be told from another
	ResetWrapped Reason = "wrapped" // the replay ring no longer has the batch that was applied last
	ResetDamaged Reason = "damaged" // a batch could not be read
	ResetCleared Reason = "cleared" // the engine cleared its cache
	ResetDown    Reason = "down"    // the event socket stayed down
	ResetResync  Reason = "resync"  // a full replay has begun
	ResetVoid    Reason = "void"    // Feed.Void
	ResetGroups  Reason = "groups"  // the blocks that were taken turned out to be another group's
)
