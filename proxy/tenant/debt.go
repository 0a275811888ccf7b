package tenant

import (
	"context"

	"kvca/internal/timing"
	"kvca/state/quota"
)

// AwaitTokens waits until none of the request's token limits is overdrawn, or until ctx ends. It is
// for a WebSocket, which keeps using tokens long after it was admitted.
func (p Permit) AwaitTokens(ctx context.Context) {
	if p.permit == nil {
		return
	}
	for s, key := range p.keys {
		for key != "" && p.limits[s].Tokens > 0 {
			v := p.l.quotas.Acquire(ctx, key, p.limits[s], 1)
			if v.OK {
				p.l.quotas.Cancel(key, 1)
			}
			if v.Why != quota.Tokens || !timing.Sleep(ctx, v.RetryAfter) {
				break
			}
		}
	}
}
