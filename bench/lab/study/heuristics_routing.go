package study

import "slices"

// routingHeuristics are those of routing and session admission.
var routingHeuristics = slices.Concat(costHeuristics, estimateHeuristics, cacheHeuristics, admissionHeuristics)

func always(s setup) func(*runner) setup { return func(*runner) setup { return s } }

func atItsLoad(d drawnSetup) func(*runner) setup {
	return func(r *runner) setup { return r.findLoad(d).setup }
}

// costHeuristics refine the rules of the cost, and the choice of a data-parallel rank.
var costHeuristics = []heuristicNeed{
	{
		name: "busy-fleet", does: "makes prefill cost more while the fleet runs many requests",
		workload: "chats of 200 tenants on busy engines", setup: always(scenario{"tenants-200", "32b"}.play(15, 0)),
	},
	{
		name: "copy-by-rate", does: "copies a shared prefix only if its requests are frequent",
		workload: "questions about 53 long documents that nearly fill the caches", setup: atItsLoad(drawSetup(865)),
	},
	{
		name: "copy-computed-twice", does: "doubles the price of a copy on a hybrid model",
		workload: "questions about 110 long documents, with linear attention", setup: atItsLoad(drawHybrid(20015)),
	},
	{
		name: "crowded-cache", does: "expects a conversation to lose its cache while it waits inside a full engine",
		workload: "one engine runs more than its cache holds", test: "./router/policy TestFollowUpLeavesAThrashingCacheOnlyForRoom",
	},
	{
		name: "gather-only-in-overload", does: "gathers the agents that miss on one engine only if the whole fleet misses",
		workload: "a few chance misses in a fleet that holds its agents", test: "./router/cost TestLostAgentsDoNotGatherWhileTheCachesHoldNearlyAll",
	},
	{
		name: "large-batch", does: "lowers the price of stalling each response in a large batch",
		workload: "rollouts with long responses on busy engines", test: "./router/ticket TestSamplesPartOnlyIfTheirAnswersAreLong",
	},
	{
		name: "large-groups", does: "expects long responses to a large group of samples until some have ended",
		workload: "the first step of a training run", test: "./router/ticket TestSamplesPartOnlyIfTheirAnswersAreLong",
	},
	{
		name: "last-model", does: "prefers the backend that served the model last, if it does not report its loaded models",
		workload: "two mlx-lm servers with two models", test: "./proxy TestModelStaysWhereItHasLastRunUnlessThatIsBusy",
	},
	{
		name: "load-discount", does: "loads a model on another backend once its requests have lost that much time",
		workload: "a popular LoRA adapter", test: "./router/policy TestHotAdapterSpreadsEvenIfNoSingleRequestPaysForTheLoad",
	},
	{
		name: "second-team", does: "ignores the sessions that every backend has when it places a new agent",
		workload: "a second team starts on a fleet in use", test: "./router/match TestSecondTeamSpreadsOverTheSameFleet",
	},
	{
		name: "slot-beside-idle", does: "gives the wait for a slot its full price while another backend is idle",
		workload: "chats on Ollama servers with one slot", test: "./router/cost TestBesideAnIdleBackendTheSoonerStartWins",
	},
	{
		name: "spread-samples", does: "spreads the samples of a short prompt over several engines",
		workload: "rollouts with long responses", test: "./router/ticket TestSamplesPartOnlyIfTheirAnswersAreLong",
	},
	{
		name: "vacant-memory", does: "moves a conversation that others evict to an unused backend",
		workload: "two long chats that don't fit one cache", test: "./bench/sim TestChatsThatOutgrowOneCacheTogetherGetAnEngineEach",
	},
	{
		name: "claims", does: "makes copies of a new prompt wait for the first copy's backend",
		workload: "batches that reach many nodes at once", test: "./bench/sim TestManyNodesPlaceBatchesAsOneNode",
	},
	{
		name: "short-claims", does: "does that for shorter prompts too while all backends have a queue",
		workload: "rollouts with short prompts on many nodes", test: "./bench/sim TestStudyManyNodesPlaceBatchesAsOneNode",
	},
	{
		name: "rank-fill", does: "sends a new conversation to the rank with the emptiest cache",
		workload: "conversations that start one at a time", test: "./router/ticket TestNewWorkBehindOneSystemTextSpreadsOverTheRanks",
	},
	{
		name: "rank-prefilling", does: "avoids a rank that is computing a prompt",
		workload: "new prompts under --max-active auto", test: "./router/fleet TestNewPromptAvoidsARankThatComputesOne",
	},
}

// estimateHeuristics are those of the learned speeds.
var estimateHeuristics = []heuristicNeed{
	{
		name: "slowness-decay", does: "forgets that a backend was slow while it gets no requests",
		workload: "a slow backend recovers", test: "./router/ticket TestSlowBackendGetsLessWorkUntilItRecovers",
	},
	{
		name: "slowness-prior", does: "assumes one response at normal speed for each backend",
		workload: "equal backends with an uneven start", test: "./router/ticket TestEqualBackendsAreNotSlowAfterAnUnevenStart",
	},
	{
		name: "slowness-tolerance", does: "treats backends as equal if their speeds differ by up to 25 %",
		workload: "all backends slow down together", test: "./router/ticket TestAFleetThatSlowsDownHasNoSlowBackend",
	},
	{
		name: "step-doubt", does: "gives less weight to a non-streaming response if the backend's queue changed meanwhile",
		workload: "a burst of non-streaming requests", test: "./router/ticket TestBurstOfUnstreamedAnswersTeachesNoFalseSpeed",
	},
	{
		name: "step-outliers", does: "gives less weight to a response that was much slower than predicted",
		workload: "recorded conversations on engines of different speeds", setup: always(unevenFleet(conversations, 3)),
	},
	{
		name: "step-stalls", does: "gives less weight to a response that mostly waited for other prompts",
		workload: "prefill that is reserved but does not delay the response", test: "./router/estimate TestStepTimeIsLearned",
	},
}

// cacheHeuristics interpret cache hits and misses.
var cacheHeuristics = []heuristicNeed{
	{
		name: "crowded-checkpoints", does: "learns no cache size while running requests fill a hybrid model's cache",
		workload: "a hybrid model in overload", test: "./router/fleet TestCrowdedCheckpointCacheTeachesNoSizeUnderAnyPolicy",
	},
	{
		name: "evicted-waiting", does: "counts a prompt as evicted if it left the block map while it waited in the engine",
		workload: "an overload in which no request hits", test: "./proxy TestThrashingIsFound",
	},
	{
		name: "filling-cache", does: "counts a cache as under pressure before it is full",
		workload: "one client sends documents to idle engines", test: "./router/fleet TestLoneClientsDocumentsSpreadOverIdleEngines",
	},
	{
		name: "flush-filter", does: "tells the misses after a cache flush from those of a small cache",
		workload: "a trainer flushes an engine directly", test: "./router/fleet TestOneFlushIsNoSignOfASmallCache",
	},
	{
		name: "old-misses", does: "forgets all old prompts of a backend after three of them have missed",
		workload: "an engine restarts unnoticed", test: "./router/fleet TestFirstMissesOfOldPromptsShowAnUnnoticedRestart",
	},
	{
		name: "shallow-misses", does: "gives misses less weight if recent prompts miss too",
		workload: "a load balancer is registered as one backend", test: "./router/fleet TestMissesAtEveryDepthShrinkNothing",
	},
	{
		name: "template-rewrites", does: "attributes a miss to the chat template if other requests hit",
		workload: "templates that drop reasoning or tools", test: "./router/ticket TestMissIsPutDownToTheTemplateOnlyWithoutEvidenceAgainstThat",
	},
	{
		name: "unreported-tier", does: "returns a conversation to its engine once prompts that were believed evicted mostly hit",
		workload: "CPU offloading that no engine reports", test: "./router/fleet TestTierThatNoEngineReportsIsSoonUsedOnAll",
	},
}

// admissionHeuristics are those of --session-wait.
var admissionHeuristics = []heuristicNeed{
	{
		name: "admission-on-thrashing", does: "begins admission when caches thrash although they seem to have room",
		workload: "a cache holds less than it reports", test: "./router/place TestThrashingBeginsAdmissionOnlyWhereAgentsWillWaitAndQueueingPays",
	},
	{
		name: "all-fit", does: "gives the space for growth to the waiters if all of them then fit",
		workload: "slightly too many agents", test: "./router/place TestSpaceForGrowthIsUsedIfAllWaitersThenFit",
	},
	{
		name: "evicted-first", does: "admits a session that seems evicted before the other queued sessions",
		workload: "long responses beside sessions that come and go", test: "./router/place TestResidentThatSeemsEvictedLeavesTheQueueFirst",
	},
	{
		name: "forecast-overcount", does: "corrects the forecast of the caches' fill by the recorded places",
		workload: "sessions that share a long prefix", test: "./router/place TestRecordingEndsWhereSessionsOnlySeemToFillTheCaches",
	},
	{
		name: "forecast-trend", does: "extrapolates the growth of the caches' fill",
		workload: "a first burst of agents", test: "./router/place TestTurnsBeginBeforeTheFirstEviction",
	},
	{
		name: "hybrid-limit", does: "admits fewer sessions to a hybrid model's cache after admitted ones have missed",
		workload: "agents that never end, with linear attention", test: "./bench/sim TestNoSteadyAgentGetsFewerAnswersThanWithoutTurns",
	},
	{
		name: "idle-engine", does: "admits a session to a full cache whose engine is idle",
		workload: "all residents pause for long", test: "./router/place TestIdleBackendTakesASession",
	},
	{
		name: "lag", does: "lets a session stay until its responses have made up for its wait",
		workload: "agents that take turns for long", test: "./router/place TestSessionRotatesOnlyOnceItsResponsesHaveMadeUpForItsWait",
	},
	{
		name: "large-waiter", does: "admits a large session once half of a cache is free",
		workload: "a huge prompt at the head of the queue", test: "./router/place TestHugePromptBlocksNoWaiter",
	},
	{
		name: "lateness", does: "routes a released request away from an engine on which it would miss its deadline",
		workload: "62 recorded agents with a timeout of 300 s", setup: always(shortAgents(186).with(autoWait, timeouts(holdableClients[0]))),
	},
	{
		name: "margin-with-waiters", does: "keeps places through longer pauses while sessions are queued",
		workload: "episodes with slow tool calls", test: "./state/session TestLongerPausesPayWhereMoreIsSaved",
	},
	{
		name: "most-return", does: "keeps no places unless half of the sessions return in time",
		workload: "most sessions pause for long", test: "./state/session TestKeepCoversThePausesThatPay",
	},
	{
		name: "questions-pass", does: "lets single questions use a quarter of the caches ahead of queued sessions",
		workload: "people beside a batch of agents", test: "./router/place TestQuestionsPassWaitersOnlyWithinTheirShareAndClass",
	},
	{
		name: "room-to-grow", does: "admits fewer sessions at the start of a burst if sessions grow quickly",
		workload: "a burst of agents in their first turns", test: "./router/place TestQuickGrowthLeavesMoreSpaceUntilARequestHasWaited",
	},
	{
		name: "rotation", does: "makes residents give their places to sessions that have waited for long",
		workload: "agents that never end", test: "./bench/sim TestNoSteadyAgentGetsFewerAnswersThanWithoutTurns",
	},
	{
		name: "surplus-openings", does: "keeps places only briefly for first turns that needed no room",
		workload: "many single calls with tools", test: "./router/place TestManyCallsThatNeededNoRoomDoNotKeepACacheFull",
	},
	{
		name: "unplaced-memory", does: "subtracts responses and short prompts from the room for sessions",
		workload: "long responses under --max-active auto", test: "./router/place TestSessionsEnterByTheMemoryThatAutoHasBooked",
	},
	{
		name: "use-the-free-cache", does: "routes an admitted session to the cache whose free room has admitted it",
		workload: "an engine restarts while sessions are queued", test: "./router/place TestRequestThatLeavesTheQueueGoesToTheCacheWithRoom",
	},
}
