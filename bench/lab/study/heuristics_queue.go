package study

import "slices"

// queueHeuristics are those of --max-active.
var queueHeuristics = slices.Concat(capacityHeuristics, slotHeuristics, pacingHeuristics, gatheringHeuristics, orderHeuristics)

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
	{
		name: "memory-ratio", does: "corrects the booked memory by the memory use that the engine reports",
		workload: "images take more memory than estimated",
		test:     "./router/queue/room TestGaugeCorrectsTheBookedMemory",
	},
	{
		name: "shared-prefix-headroom", does: "excludes shared prefixes from the memory of which the headroom is a fraction",
		workload: "a batch asks about long shared documents",
		test:     "./router/queue/room TestFitsGoesByTheScarcestResource",
	},
	{
		name: "oversized-requests", does: "admits a request of any size to a nearly empty engine",
		workload: "a huge batch request beside a few chats",
		test:     "./router/queue/room TestFitsGoesByTheScarcestResource",
	},
	{
		name: "foreign-cap", does: "counts requests that bypass the gateway as at most half of an engine",
		workload: "other clients fill an engine directly",
		test:     "./router/queue/room TestFitsGoesByTheScarcestResource",
	},
	{
		name: "new-job-by-limit", does: "forgets a tenant's response lengths when its token limit rises more than fourfold",
		workload: "a job with long responses follows a job with short responses",
		test:     "./router/queue/room TestAnotherJobIsUnknownAgain",
	},
	{
		name: "media-margin", does: "adds a margin to a prompt with images while few such prompts have been measured",
		workload: "a large image follows small images on llama.cpp",
		test:     "./router/queue/room TestFewSmallPicturesLeaveRoomForLargerOnes",
	},
	{
		name: "prefill-limit-needs-queue", does: "limits the highest priority's pending prefill only while the engine reports a queue",
		workload: "an engine computes prompts faster than estimated",
		test:     "./router/queue/room TestFitsGoesByTheScarcestResource",
	},
	{
		name: "measured-speed-timers", does: "times the prefill of unthrottled requests by the model's measured speed",
		workload: "a lone tenant on an engine whose prefill speed is overestimated",
		test:     "./router/queue/room TestOnlyRequestsThatTheSpeedHoldsBackAreTimedByIt",
	},
	{
		name: "counter-lag", does: "lowers the prefill speed when the engine's token counter falls behind",
		workload: "an engine falls behind before it reports a queue",
		test:     "./router/queue/room TestLaggingCounterHoldsPromptsBackOnlyWhileTheyFillTheSteps",
	},
	{
		name: "counter-ends-prefill", does: "ends the pending prefill once the engine's token counter has caught up",
		workload: "a long prompt is computed before its timer ends",
		test:     "./router/fleet TestCounterEndsAPrefillAheadOfItsTimer",
	},
	{
		name: "full-engine-no-backoff", does: "keeps the prefill speed if an engine's queue is caused by memory or slots",
		workload: "requests wait inside an engine whose memory is full",
		test:     "./router/queue/room TestQueueCutsNoSpeedIfItHasAnotherCause",
	},
	{
		name: "light-load-no-backoff", does: "ignores late first tokens on an engine that gets little prefill",
		workload: "a few chats with hidden reasoning on an engine without metrics",
		test:     "./router/queue/room TestLateRequestCutsNoSpeedFarBelowTheMeasuredOne",
	},
	{
		name: "speed-restart", does: "restores the prefill speed of an engine without metrics after a pause",
		workload: "a burst of prompts follows streams with hidden reasoning",
		test:     "./router/fleet TestSilenceDoesNotSlowTheNextBurstOnAnEngineWithoutMetrics",
	},
	{
		name: "split-for-prefill", does: "sends a batch's prompt to a prefill engine if it would otherwise be queued",
		workload: "a batch on a fleet with an idle prefill engine",
		test:     "./router/reserve TestBatchUsesThePrefillEngineBeforeItWaits",
	},
	{
		name: "split-for-memory", does: "uses a free prefill engine for a request that takes an engine's last memory",
		workload: "a lone tenant fills the memory beside an idle prefill engine",
		test:     "./router/reserve TestRequestThatFillsTheMemoryUsesAFreePrefillEngine",
	},
}

// slotHeuristics refine how an engine's slots are learned and filled.
var slotHeuristics = []heuristicNeed{
	{
		name: "gradual-admission", does: "raises a batch's number of sequences in steps while the slots are unknown",
		workload: "a batch starts on an engine that does not report its slots",
		test:     "./router/queue/room TestLowerPrioritiesFindUntoldSlotsAndStayBelowThem",
	},
	{
		name: "step-by-duration", does: "takes larger steps for a batch whose requests end quickly",
		workload: "a batch of requests that take half a second",
		test:     "./router/queue/room TestBatchEntersAsFastAsItsRequestsEnd",
	},
	{
		name: "slot-probe", does: "probes for more slots than were learned",
		workload: "an engine has more slots than its last queue suggested",
		test:     "./router/queue/room TestLowerPrioritiesFindUntoldSlotsAndStayBelowThem",
	},
	{
		name: "slot-probe-backoff", does: "doubles the pause after each probe that causes a queue",
		workload: "a long batch on an engine whose slots were learned correctly",
		test:     "./router/queue/room TestFailedProbeDoublesTheRest",
	},
	{
		name: "lasting-queue", does: "ignores a queue that only one reading shows",
		workload: "requests wait briefly inside an engine",
		test:     "./router/queue/room TestLastingQueueStopsOnlyLowerPriorities",
	},
	{
		name: "arrival-tolerance", does: "ignores a short queue that new arrivals could explain",
		workload: "an engine reports arrivals as waiting until its next step",
		test:     "./router/queue/room TestCeilingOutlastsBriefWaitsAndLostMetrics",
	},
	{
		name: "queue-while-starting", does: "learns no slots while the number of running sequences still grows",
		workload: "an engine starts a burst over several seconds",
		test:     "./router/queue/room TestOnlyAQueueForSlotsTeachesThem",
	},
	{
		name: "queue-near-peak", does: "learns no slots while far fewer sequences run than were booked or recently ran",
		workload: "embeddings, most of which never show as running",
		test:     "./router/queue/room TestOnlyAQueueForSlotsTeachesThem",
	},
	{
		name: "queue-for-memory", does: "learns no slots from a queue that a lack of memory explains",
		workload: "a long prompt waits for memory",
		test:     "./router/queue/room TestOnlyAQueueForSlotsTeachesThem",
	},
	{
		name: "queue-for-prefill", does: "learns no slots while prompts fill the engine's steps",
		workload: "a batch with responses of one token",
		test:     "./cmd/kvca/test/admissiontest TestStudyAnswersOfOneTokenFillTheEngine",
	},
	{
		name: "queue-behind-prompts", does: "learns no slots while unfinished prompts could explain the queue",
		workload: "requests wait behind a prefill of several seconds",
		test:     "./router/queue/room TestQueueBesideStillCountersShowsACeilingOnlyOnceThePrefillMustBeOver",
	},
	{
		name: "borrowed-slots", does: "lets a request take slots from one engine's headroom while other engines leave as many free",
		workload: "a batch with several choices per request",
		test:     "./router/queue/admission TestSlotsOfTheHeadroomAreLentByTheSpareOnesOfAWholeLargePool",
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
	{
		name: "generous-target", does: "turns pacing off while tokens are far faster than the configured target",
		workload: "chats with a target of 10 s",
		test:     "./router/queue/pace TestGoalThatTurnsGenerousEndsAllLimits",
	},
	{
		name: "sequence-limit-linger", does: "keeps limiting a batch's sequences for 15 s after the last chat token",
		workload: "occasional chats beside a batch with long responses",
		test:     "./router/queue/pace TestLongAnswersOfLowerPrioritiesStayOutBetweenStreams",
	},
	{
		name: "paused-conversations", does: "throttles a batch so that paused conversations stay cached",
		workload: "long conversations pause for two minutes beside a batch",
		test:     "./router/queue/pace TestBatchGetsTheEngineBackUnlessConversationsPause",
	},
	{
		name: "recent-token-backoff", does: "shrinks a batch's allowance while the latest tokens miss the target",
		workload: "the chats' tokens suddenly take twice as long as the target",
		test:     "./router/queue/pace TestAllowanceShrinksWhileTheRecentTokensMissTheGoal",
	},
	{
		name: "stream-prefill-debt", does: "charges a batch for the chats' prefill above its mean",
		workload: "chats with long prompts beside a batch",
		test:     "./router/queue/pace TestBatchYieldsAtOnceToThePromptsOfTheStreams",
	},
	{
		name: "stall-speed-floor", does: "assumes at least the proven prefill speed while the stalls are within the target",
		workload: "chats with a configured target and 20 tokens in an event",
		test:     "./router/queue/pace TestTokensMeetTheirGoalAndTheBatchGetsTheRest",
	},
	{
		name: "held-speed-freeze", does: "does not raise the assumed prefill speed while a batch is paused",
		workload: "a batch gets almost no prefill, so nothing tests a higher speed",
		test:     "./router/queue/pace TestSpeedRisesOnlyAsFarAsItIsSafe",
	},
	{
		name: "partial-drain", does: "measures the idle step without waiting for a batch's last responses",
		workload: "a few of a batch's 256 responses are very long",
		test:     "./router/queue/pace TestIdleStepDoesNotWaitForTheLastAnswersOfALargeBatch",
	},
	{
		name: "idle-step-delay", does: "waits longer before it measures the idle step of a slow engine",
		workload: "an engine's steps take 80 ms",
		test:     "./router/queue/pace TestIdleStepIsNotTakenFromTokensThatMaySpanEarlierPrompts",
	},
	{
		name: "hidden-output-gaps", does: "does not count a stream's silence as a stall while other streams get tokens",
		workload: "one of several chats has hidden output",
		test:     "./router/queue/pace TestTimerTellsOneStreamsSilenceFromAStall",
	},
}

// gatheringHeuristics choose the engines for chats beside a batch.
var gatheringHeuristics = []heuristicNeed{
	{
		name: "stream-gathering", does: "concentrates chats on few engines, so that a batch runs unthrottled on the others",
		workload: "a few chats beside a batch on eight engines",
		test:     "./router/queue/pace TestStreamsGatherOnAsFewEnginesAsTheyNeed",
	},
	{
		name: "hung-engine", does: "stops gathering chats on an engine whose streams are all silent",
		workload: "the engine with the chats hangs",
		test:     "./router/queue/pace TestOnlySeveralSilentStreamsSuggestAHang",
	},
}

// orderHeuristics refine the order of queued requests, and where they wait.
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
	{
		name: "short-prefill-first", does: "lets a request with little prefill overtake its tenant's other requests",
		workload: "one tenant queues short and long prompts",
		test:     "./router/queue/room TestLessPrefillHasMorePrecedence",
	},
	{
		name: "debt-expiry", does: "forgets the tenants' fair-share debts after a period without queued requests",
		workload: "a tenant returns a minute after it exceeded its share",
		test:     "./router/queue/waitlist TestDebtsOutlastOnlyAMomentWithoutWaiters",
	},
	{
		name: "block-beside-reserves", does: "keeps later requests off an engine for a request that other tenants' reserves have stopped",
		workload: "an adapter's team beside idle reserves",
		test:     "./router/queue/admission TestWaiterThatAReserveStopsKeepsAWiderPoolOffItsEngine",
	},
	{
		name: "return-grant", does: "queues an admitted request again if another engine has cached its prompt meanwhile",
		workload: "many questions about a new document",
		test:     "./router/queue/admission TestGrantIsReturnedIfAnotherEngineHasCachedThePromptMeanwhile",
	},
	{
		name: "delay-scheduling", does: "lets a request wait for the full engine that has its prompt cached",
		workload: "a follow-up whose engine is full, while another engine has capacity",
		test:     "./router/queue/admission TestWaiterForAHomeBlocksItAndThenGetsOnlyIt",
	},
	{
		name: "queue-inside-engine", does: "lets a cached or uncontested request wait inside a full engine while another engine has capacity",
		workload: "a conversation continues while its engine is full",
		test:     "./router/queue/admission TestOnlyACachedPromptJoinsAFullEnginesQueueWhateverItsMemory",
	},
	{
		name: "agents-keep-engine", does: "lets a lone tenant's agent wait inside any full engine, even without a cached prompt",
		workload: "an agent has lost its cache, and would evict others on the engine with capacity",
		test:     "./router/queue/admission TestLoneTenantsAgentsMayQueueAnywhereWhileAnEngineHasRoom",
	},
	{
		name: "agents-skip-queue", does: "sends a lone tenant's agent to the engine with its cache even if all engines are full",
		workload: "one tenant's agents fill the fleet",
		test:     "./router/queue/admission TestOnlyALoneTenantsCachedAgentGoesOnInAFullFleet",
	},
}
