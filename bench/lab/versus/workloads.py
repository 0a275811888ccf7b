"""The names of KVCA's settings in a comparison, and the time limit of a workload."""

LOAD_SECONDS = 600
LEAST_REQUEST = "kvca-least-request"
SESSION_WAIT = "kvca-session-wait"
KVCA_AUTO = "kvca-auto"
KVCA_AGENTS = "kvca-agents"  # with the flags that the manual gives for too many agents
KVCA_NAMED = "kvca-named"  # whose clients name their sessions
KVCA_QUEUE = "kvca-queue"
