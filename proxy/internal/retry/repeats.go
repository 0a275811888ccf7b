package retry

import (
	"fmt"
	"math"
	"net/http"

	"github.com/dchest/siphash"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/crash"
	"kvca/proxy/internal/intake"
	"kvca/proxy/observe"
)

// Recall takes over the engines that have failed under the client's earlier tries of a call whose prompt has been read. It
// returns the refusal of a request that has crashed engines. Its status is 400, since LangChain retries a 422.
func (h *History) Recall(call *intake.Call) error {
	if !h.service.Crashes.MayKnow(uint64(call.Record.BodyBytes), call.Record.Began) {
		return nil
	}
	trail, refusedFor := h.service.Crashes.Recall(call.Client.Request.Context(), crashKey(call))
	h.trail = trail
	if refusedFor == 0 {
		return nil
	}
	seconds := int(math.Ceil(refusedFor.Seconds()))
	return &apierror.Error{
		Status: http.StatusBadRequest, Code: "request_crashed_engines", RetryAfter: seconds, NoRetry: true,
		Message: fmt.Sprintf("Engines went down repeatedly while they had this request, so it is refused for another %d s. Change it, or send it again after that time.", seconds),
	}
}

// Close keeps what the call has shown for its client's next try, at all nodes.
func (h *History) Close(call *intake.Call) {
	h.service.Crashes.Finish(call.Client.Request.Context(), &h.trail, call.Record.End == observe.EndWhole)
}

// crashKey has the tenant, so that no tenant can have another's request refused.
func crashKey(call *intake.Call) crash.Key {
	name := fmt.Appendf(nil, "%q %q %d", call.Caller.Name(), call.Client.Request.URL.Path, call.Body.Checksum())
	return crash.Key{BodyBytes: uint64(call.Record.BodyBytes), Hash: siphash.Hash(call.Config.Key.K0, call.Config.Key.K1, name)}
}
