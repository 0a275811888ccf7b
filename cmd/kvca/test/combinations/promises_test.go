package combinations

import "fmt"

// promise is the name of a check, as failures and the report print it.
type promise string

// promises lists all checks, so that the report can show which of them never applied.
var promises []promise

func newPromise(name string) promise {
	promises = append(promises, promise(name))
	return promise(name)
}

// These promises are checked in all seeds.
var (
	promiseNoPanic     = newPromise("nothing panics")
	promiseInTime      = newPromise("every request ends in time")
	promiseAnswer      = newPromise("a client gets its own answer or a documented error")
	promiseOnce        = newPromise("every request is logged and counted once")
	promiseService     = newPromise("a request succeeds if an engine could serve it")
	promiseFallback    = newPromise("a fallback model serves when the request's own can't")
	promiseLength      = newPromise("no prompt is called too long while its own model would take it")
	promiseWhole       = newPromise("an answer without an error is whole")
	promiseMovesOn     = newPromise("a request without output moves on from an engine that stops")
	promiseRetry       = newPromise("a retry goes to another engine")
	promiseInnocent    = newPromise("no innocent request is refused for crashing engines")
	promiseIdleFleet   = newPromise("no request waits while all healthy engines are idle")
	promiseRights      = newPromise("engines get only what a tenant may send")
	promisePayment     = newPromise("a tenant pays only for work")
	promiseAccounts    = newPromise("the tokens by tenant add up to what the engines reported")
	promiseOneUsage    = newPromise("the log, the metrics and status have the same tokens for each tenant")
	promiseExactUsage  = newPromise("a whole answer is logged with its engine's counts")
	promiseLoggedUser  = newPromise("the log names the end user only with --access-log-user")
	promiseSummary     = newPromise("the summary is not well while most requests get no whole answer")
	promisePerUser     = newPromise("a limit on each person's concurrent requests holds")
	promiseConcurrency = newPromise("a limit on concurrent requests holds")
	promiseModest      = newPromise("a tenant under half of its rates and its burst is not refused while nodes change")
	promiseRequestRate = newPromise("a rate of requests holds")
	promiseTokenRate   = newPromise("a rate of tokens holds")
	promisePeak        = newPromise("a burst takes no more than the slots for each node")
	promiseUnreserved  = newPromise("other tenants leave a reserve free")
	promiseControl     = newPromise("a control request has its effect")
	promiseUpdate      = newPromise("a pause or an update is no stall")
	promiseTransfer    = newPromise("the legs of a split request fit together")
	promiseSide        = newPromise("a conversation keeps its side")
	promiseCacheSize   = newPromise("no node believes in more cache than an engine has")
	promiseRest        = newPromise("nothing is held when traffic has ended")
	promiseBodyBudget  = newPromise("the whole body budget is free when traffic has ended")
	promiseFresh       = newPromise("a new request is served as by a fresh node")
)

// These promises are checked only in calm seeds.
var (
	promiseCalm         = newPromise("every request of a calm seed succeeds")
	promiseNoBlame      = newPromise("no finding blames an engine or a node")
	promiseWithinRates  = newPromise("a tenant within its rates is served")
	promiseSideSlots    = newPromise("a side runs no more requests than it has slots")
	promiseEngineSlots  = newPromise("no request waits inside an engine")
	promiseSideBusy     = newPromise("no request waits while its side has fewer requests than slots")
	promiseEngineBusy   = newPromise("no request waits while an engine has a free slot")
	promiseClasses      = newPromise("classes go in order")
	promiseUsers        = newPromise("a tenant's end users take turns")
	promiseWeights      = newPromise("weights divide the time of the slots")
	promiseNoStarving   = newPromise("no tenant starves")
	promiseReserve      = newPromise("a reserve is there for its tenant")
	promiseReserveSize  = newPromise("reserves idle no more than their size")
	promiseRoom         = newPromise("auto gives an engine little more than its memory holds")
	promiseRoomUsed     = newPromise("auto keeps the engines busy")
	promiseRoomShares   = newPromise("weights divide the memory")
	promiseHeadroom     = newPromise("an earlier class finds room at once")
	promiseRecovery     = newPromise("calls are answered again after a peak")
	promisePatientOrder = newPromise("a patient batch keeps its order")
	promiseShare        = newPromise("a trial gets its share")
	promiseSameEngine   = newPromise("conversations keep their engine")
	promiseCached       = newPromise("prompts stay cached where holding pays")
	promiseAgentsGoOn   = newPromise("nothing keeps all agents waiting")
	promiseNotHeld      = newPromise("no turn is held where holding does not pay")
)

// maxFailures limits the failures that a run prints for each promise.
const maxFailures = 5

// fail reports a broken promise. The caller of fail, and of the functions below, may hold w.mu.
func (w *world) fail(p promise, format string, args ...any) {
	w.tallyMu.Lock()
	defer w.tallyMu.Unlock()
	w.failures[p]++
	if w.failures[p] <= maxFailures {
		w.t.Errorf("broken promise %q: %s", p, fmt.Sprintf(format, args...))
	}
}

// judge records that a check applied to a case, and so could have failed.
func (w *world) judge(promises ...promise) {
	w.tallyMu.Lock()
	defer w.tallyMu.Unlock()
	for _, p := range promises {
		w.tally.Judged[p]++
	}
}

// expect records one case, and fails unless holds is true.
func (w *world) expect(p promise, holds bool, format string, args ...any) {
	w.judge(p)
	if !holds {
		w.fail(p, format, args...)
	}
}

// expectAtMost checks a figure against a limit that includes a margin, and records how close the
// figure came to the limit.
func (w *world) expectAtMost(p promise, figure, limit float64, format string, args ...any) {
	w.expect(p, figure <= limit, "%.3g, want at most %.3g: "+format, append([]any{figure, limit}, args...)...)
	w.tallyMu.Lock()
	defer w.tallyMu.Unlock()
	w.tally.Closest[p] = max(w.tally.Closest[p], figure/limit)
}
