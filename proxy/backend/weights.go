package backend

import (
	"context"
	"net/http"
	"time"

	"kvca/proxy/backend/health"
)

// Weights says which weights an engine has. Either field may be "" for unknown.
type Weights struct {
	Files   string `json:"model_path,omitempty"`
	Version string `json:"weight_version,omitempty"`
}

// WeightsJudge knows which weights commands have set. The pool calls it without a lock that
// Backend's methods take.
type WeightsJudge interface {
	// Judge compares the engine with what is known. It does not block.
	Judge(b *Backend) health.WeightsState
	// Verify asks an engine with WeightsLost whether it has got them in another way.
	Verify(ctx context.Context, b *Backend)
}

// SetWeightsJudge makes the pool keep engines out of service if they lack their model's weights.
func (p *Pool) SetWeightsJudge(j WeightsJudge) { p.weightsJudge.Store(&j) }

func (b *Backend) weightsState() health.WeightsState {
	if j := b.pool.weightsJudge.Load(); j != nil {
		return (*j).Judge(b)
	}
	return health.WeightsNotSet
}

// JudgeWeights takes the backend out of service or back in. Call it when what the WeightsJudge
// knows has changed.
func (b *Backend) JudgeWeights() {
	b.judging.Lock()
	defer b.judging.Unlock()
	if state := b.weightsState(); state != b.judgedWeights() {
		b.updateCondition(func(c *health.Condition, _ time.Time) { c.Weights = state })
		b.inbox.probeNow()
	}
}

func (b *Backend) judgedWeights() health.WeightsState {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cond.Weights
}

// HasLostWeights reports whether the engine passes its health checks, and gets no requests because
// of its weights.
func (b *Backend) HasLostWeights() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cond.Reason() == health.ReasonLostWeights
}

// verifyWeights is part of each good health check, so an engine that starts or returns is judged
// before its first request.
func (w *watcher) verifyWeights(ctx context.Context) {
	if w.weightsState() == health.WeightsLost {
		(*w.pool.weightsJudge.Load()).Verify(ctx, w.Backend)
	}
	w.JudgeWeights()
}

// FetchWeights asks the engine which weights it has. Without a path for that, the model list names
// their files. It fails if the engine gives no response before ctx ends, or a server error.
func (b *Backend) FetchWeights(ctx context.Context) (w Weights, err error) {
	if cards := b.Reported().Models.Cards(); len(cards) > 0 {
		w.Files = cards[0].Root
	}
	path := b.Dialect().WeightsPath
	if path == "" {
		return w, nil
	}
	status, err := b.GetJSON(ctx, path, &w)
	if status >= http.StatusBadRequest && status < http.StatusInternalServerError {
		return w, nil
	}
	return w, err
}
