package backend

import "time"

const (
	// maxLostTransfers is how many transfers of a prefill engine must fail in a row for a pause.
	maxLostTransfers = 5
	// transferPause is how long it then gets no prefill legs. The next health check ends the pause.
	transferPause = 30 * time.Second
)

// transferBreaker pauses a vLLM prefill engine whose KV cache reaches no decode engine. Such an engine
// passes health checks and answers its legs, but each of its prompts is computed twice, with a
// handshake's timeout in between.
type transferBreaker struct {
	lost        int       // in a row; kept over a pause, so that one more begins the next
	pausedUntil time.Time // zero if not paused
}

func (t *transferBreaker) paused() bool { return !t.pausedUntil.IsZero() }

// record counts a transfer, and reports whether it begins a pause.
func (t *transferBreaker) record(arrived bool, now time.Time) bool {
	if arrived {
		*t = transferBreaker{}
		return false
	}
	if t.lost++; t.lost < maxLostTransfers || t.paused() {
		return false
	}
	t.pausedUntil = now.Add(transferPause)
	return true
}

// ReportTransfer tells whether a prompt that this engine computed has arrived at the decode engine.
func (b *Backend) ReportTransfer(arrived bool) {
	var pauses bool
	b.updateRole(func(*engineRole) { pauses = b.engine.transfers.record(arrived, time.Now()) })
	if pauses {
		b.pool.log.Warn("a prefill engine's transfers fail, so it is paused: check its NIXL connector and side channel",
			"backend", b.config.ID, "pause", transferPause)
	}
}

// resumeTransfers ends a pause whose time is over.
func (b *Backend) resumeTransfers() {
	b.updateRole(func(*engineRole) {
		if t := &b.engine.transfers; time.Now().After(t.pausedUntil) {
			t.pausedUntil = time.Time{}
		}
	})
}
