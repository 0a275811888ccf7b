package study

import "slices"

// queueHeuristics are those of --max-active.
var queueHeuristics = slices.Concat(capacityHeuristics, pacingHeuristics, orderHeuristics)

// capacityHeuristics estimate an engine's free memory, prefill and slots.
var capacityHeuristics = []heuristicNeed{
	{
		name: "prefill-speed-search", does: "searches for each engine's prefill speed by probing and backoff",
		workload: "a non-streaming batch on an engine that is faster or slower than assumed",
		test:     "./router/queue/room TestSpeedFollowsTheEngineWhateverItShows",
	},
	{
		name: "late-requests", does: "takes late first tokens as the sign of a queue",
		workload: "the same on an engine without metrics",
		test:     "./router/queue/room TestSpeedFollowsTheEngineWhateverItShows",
	},
	{
		name: "accelerating-probe", does: "raises the prefill speed in growing steps after a backoff",
		workload: "an engine stalls for 15 s",
		test:     "./router/queue/room TestSpeedRecoversSoonAfterTheEngineHasStalled",
	},
	{
		name: "round-trip-allowance", does: "allows more pending prefill where first tokens are slow on an idle engine",
		workload: "an engine behind a slow network",
		test:     "./router/queue/room TestBoundOnPrefillWidensOnlyWhileTheEngineIsNotBusy",
	},
	{
		name: "engine-backlog", does: "counts the prefill that an engine's metrics still show after its timers have ended",
		workload: "chats join a batch on two slow engines with sliding windows",
		test:     "./cmd/kvca/test/admissiontest TestStudyDrawsThatNeedAHeuristic/backlog",
	},
	{
		name: "learned-slots", does: "learns an engine's slots from a lasting queue",
		workload: "a batch on an engine that does not report its slots",
		test:     "./router/queue/room TestLowerPrioritiesFindUntoldSlotsAndStayBelowThem",
	},
	{
		name: "running-peak", does: "remembers how many sequences an engine has recently run",
		workload: "a batch that sends its requests in waves",
		test:     "./router/queue/room TestWavesOfABatchNeedNotRampUpAgain",
	},
	{
		name: "memory-ratio-decay", does: "lets the correction of booked memory decay towards none",
		workload: "chats beside a batch on SGLang with linear attention",
		test:     "./cmd/kvca/test/admissiontest TestStudyDrawsThatNeedAHeuristic/memory",
	},
	{
		name: "long-first-responses", does: "assumes long responses until a batch's first ones have ended",
		workload: "chats beside a batch on SGLang with linear attention",
		test:     "./cmd/kvca/test/admissiontest TestStudyDrawsThatNeedAHeuristic/memory",
	},
	{
		name: "window-factor", does: "learns how much memory sliding windows take",
		workload: "a burst of short prompts on a model with sliding windows",
		test:     "./router/queue/room TestBurstOfShortPromptsFitsOnlyWithItsWindows",
	},
}

// pacingHeuristics throttle a batch beside chats.
var pacingHeuristics = []heuristicNeed{
	{
		name: "idle-step-drain", does: "pauses a batch once to measure the chats' time per token without it",
		workload: "chats join a batch with long responses",
		test:     "./router/queue/pace TestStreamsThatJoinLongAnswersMeetTheirGoalHoweverTheStepGrows",
	},
	{
		name: "idle-step-after-peak", does: "measures the time per token again after a peak of chats",
		workload: "48 chats, and then one",
		test:     "./router/queue/pace TestTimeAloneIsMeasuredAgainAfterAPeakOfStreams",
	},
	{
		name: "pause-for-first-sample", does: "pauses a batch's prompts until the first chat's tokens are timed",
		workload: "the first chat beside a running batch",
		test:     "./router/queue/pace TestFirstStreamBesideARunningBatchIsQuickFromItsStart",
	},
	{
		name: "proven-prefill-speed", does: "starts pacing from the prefill that the engine has really taken",
		workload: "the same, with 20 tokens in an event",
		test:     "./router/queue/pace TestFirstStreamBesideARunningBatchIsQuickFromItsStart",
	},
	{
		name: "stall-speed-ramp", does: "lets a batch's allowance grow by at most 8 % a second",
		workload: "a batch starts beside chats with 20 tokens in an event",
		test:     "./router/queue/pace TestBatchThatBeginsBesideRareEventsDoesNotFloodTheEngine",
	},
	{
		name: "step-without-prompts", does: "subtracts the time of prompts from a measured step",
		workload: "every event of a chat spans a prompt",
		test:     "./router/queue/pace TestBatchGetsAllOfAStatedGoalIfEveryEventSpansAPrompt",
	},
	{
		name: "pending-prefill-debt", does: "charges a batch for the prompts that are pending when chats start",
		workload: "chats beside a batch on one slow engine",
		test:     "./cmd/kvca/test/admissiontest TestStudyDrawsThatNeedAHeuristic/debt",
	},
	{
		name: "silent-streams", does: "stops trusting old step times while all chats are silent",
		workload: "a chat buffers a long tool call",
		test:     "./router/queue/pace TestStreamThatFallsSilentDoesNotKeepTheBatchOut",
	},
	{
		name: "unreachable-target", does: "raises a target that the engine could not meet even alone",
		workload: "chats with a target of 1 ms",
		test:     "./router/queue/pace TestTokensMeetTheirGoalAndTheBatchGetsTheRest",
	},
}

// orderHeuristics refine the order of queued requests.
var orderHeuristics = []heuristicNeed{
	{
		name: "fair-share-horizon", does: "assumes that a tenant keeps its capacity for at least 30 s",
		workload: "admissions that fail look like very short responses",
		test:     "./router/queue/waitlist TestAdmissionsInVainLetNoTenantTakeAllRoomThatBecomesFree",
	},
	{
		name: "demand-review", does: "estimates a queued request's cached prompt again",
		workload: "two teams on llama.cpp",
		test:     "./cmd/kvca/test/admissiontest TestStudyDrawsThatNeedAHeuristic/review",
	},
	{
		name: "agents-yield-to-starved", does: "makes agents wait for capacity once a queued request has timed out",
		workload: "running agents keep the engines overfull",
		test:     "./cmd/kvca/test/admissiontest TestRunningConversationsLetNewcomersIn",
	},
}
