"""Starts Dynamo's mock engines, and before them Dynamo's router or KVCA.

The mocker simulates vLLM's scheduler, prefix cache and timing. It speaks only Dynamo's protocol, so
for KVCA each engine gets a frontend of its own, which costs KVCA one more hop.
"""

import json
from dataclasses import dataclass
from functools import partial

from mock_workloads import AGENT_SPEEDUP, SLOW_STEPS, MockWorkload
from routers import start_kvca

from harness.processes import HOST, PORTS, Process, Testbed, fetch

ENGINES = 4
BLOCK_TOKENS = 64
# With these, Dynamo needs neither etcd nor NATS, and no process spreads over all cores.
VARIABLES = {
    "DYN_DISCOVERY_BACKEND": "file",
    "DYN_REQUEST_PLANE": "tcp",
    "DYN_EVENT_PLANE": "zmq",
    "DYN_TCP_RPC_HOST": HOST,
    "DYN_TCP_RESPONSE_STREAM_HOST": HOST,
    "DYN_EVENT_PLANE_HOST": HOST,
    "DYN_SYSTEM_HOST": HOST,
    "DYN_LOG": "warn",
    "HF_HUB_OFFLINE": "1",
    "RAYON_NUM_THREADS": "1",
    "TOKENIZERS_PARALLELISM": "false",
}


@dataclass(frozen=True)
class Setting:
    """What Dynamo's router gets besides --router-mode kv."""

    flags: str = ""
    selection: str = ""  # the type of a worker selection in the policy file
    classifier: dict[str, object] | None = None  # the policy file's request classifier


SESSION_AFFINITY = "--router-session-affinity-ttl-secs 1800"
PREFILL_WEIGHT = "--router-prefill-load-scale 4"
SETTINGS = {
    "dynamo": Setting(),
    "dynamo-two-tier": Setting(selection="dynamo-two-tier-cost-fn"),
    "dynamo-prefill-4": Setting(PREFILL_WEIGHT),
    "dynamo-requests": Setting(
        "--router-decode-active-request-weight 192 --router-track-output-blocks"
    ),
    "dynamo-sessions-sync": Setting(f"{SESSION_AFFINITY} --router-replica-sync"),
    "dynamo-queue": Setting("--router-queue-threshold 1 --router-queue-policy wspt"),
    "dynamo-thunderagent": Setting(
        f"{SESSION_AFFINITY} --router-session-affinity-mode soft",
        selection="thunderagent",
        classifier={
            "type": "thunderagent",
            # Its default of 5 s, in the agents' time.
            "parameters": {"scheduler_interval_seconds": 5 / AGENT_SPEEDUP},
        },
    ),
    "dynamo-migration": Setting(f"{PREFILL_WEIGHT} --migration-limit 3"),
}


@dataclass(frozen=True)
class RunningRouter:
    """A router that is ready, and its engines."""

    ports: list[int]  # for clients, one for each node
    first_engine: list[Process]  # its own frontend, if it has one, and its mocker

    def kill_engine(self) -> None:
        """End one engine without a warning."""
        for process in self.first_engine:
            process.child.kill()


def start_part(bed: Testbed, group: str, module: str, *flags: object) -> Process:
    """Start a program of Dynamo. Those of one group discover each other."""
    store = bed.scratch / group
    store.mkdir(exist_ok=True)
    python = bed.tools / "bin/python"
    return bed.start(python, "-m", module, *flags, DYN_FILE_KV=str(store), **VARIABLES)


def start_mocker(bed: Testbed, group: str, load: MockWorkload) -> Process:
    """Start one engine. Its first ratio applies to all steps, the second also to decoding."""
    options = f"""--model-name {bed.model} --block-size {BLOCK_TOKENS}
        --num-gpu-blocks-override {load.cache_tokens // BLOCK_TOKENS}
        --speedup-ratio {load.speedup / load.slow_prefill}
        --decode-speedup-ratio {load.slow_prefill / SLOW_STEPS}"""
    model = f"--model-path={bed.tools / 'model'}"
    return start_part(bed, group, "dynamo.mocker", model, *options.split())


def serves(port: int, model: str, engines: int) -> bool:
    """Report whether a frontend has found so many engines, and their model."""
    instances = json.loads(fetch(port, "/health")).get("instances", [])
    found = sum(instance["endpoint"] == "generate" for instance in instances)
    return found == engines and model in fetch(port, "/v1/models")


def start_frontend(
    bed: Testbed, group: str, port: int, engines: int, flags: list[str]
) -> Process:
    """Start a frontend, and wait until it has the group's engines. Raise RuntimeError if not."""
    options = f"--http-host {HOST} --http-port {port} --tokenizer fastokens".split()
    frontend = start_part(bed, group, "dynamo.frontend", *options, *flags)
    frontend.wait_until(partial(serves, port, bed.model, engines))
    return frontend


def start_dynamo(bed: Testbed, setting: Setting, load: MockWorkload) -> RunningRouter:
    """Start the engines behind Dynamo's router, which gets their KV events."""
    engines = [start_mocker(bed, "all", load) for _ in range(ENGINES)]
    flags = ["--router-mode=kv", *setting.flags.split()]
    if setting.selection:
        instances = [{"name": "only", "type": setting.selection}]
        selection = {"aggregated": "only", "instances": instances}
        policy: dict[str, object] = {"worker_selection": selection}
        if setting.classifier:
            policy["request_classifier"] = setting.classifier
        (bed.scratch / "policy.yaml").write_text(json.dumps(policy))
        flags.append("--router-policy-config=policy.yaml")
    ports = [next(PORTS) for _ in range(load.nodes)]
    for port in ports:
        start_frontend(bed, "all", port, ENGINES, flags)
    return RunningRouter(ports, engines[:1])


def start_behind_kvca(bed: Testbed, router: str, load: MockWorkload) -> RunningRouter:
    """Start the engines behind KVCA. It is told the caches' size, and gets no events or metrics."""
    engines, backends = [], []
    for number in range(ENGINES):
        group, port = f"engine-{number}", next(PORTS)
        mocker = start_mocker(bed, group, load)
        engines.append([start_frontend(bed, group, port, 1, []), mocker])
        url = f"http://{HOST}:{port}"
        backends.append({"url": url, "cache_tokens": load.cache_tokens})
    (bed.scratch / "kvca.yaml").write_text(json.dumps({"backend": backends}))
    ports = [next(PORTS) for _ in range(load.nodes)]
    start_kvca(bed, router, ["--config=kvca.yaml"], ports)
    return RunningRouter(ports, engines[0])


def start_mock_fleet(bed: Testbed, router: str, load: MockWorkload) -> RunningRouter:
    """Start a router with engines of its own. Raise RuntimeError if a part does not start."""
    if router in SETTINGS:
        return start_dynamo(bed, SETTINGS[router], load)
    return start_behind_kvca(bed, router, load)
