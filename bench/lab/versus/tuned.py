"""Other routers with their own features for sessions, overload and priorities, and what their clients must send."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

from harness.processes import HOST, PORTS, Testbed
from llm_d import session_affinity, start_llm_d, thunder_agent
from routers import start_balancer, start_rival
from timed_workloads import CACHE_TOKENS, SMG_MESH

# Starts a router before the engines' ports, with a replica on each of the other ports. Raises RuntimeError.
Starter = Callable[[Testbed, list[int], list[int]], None]

SESSION_HASH = "hash $http_x_session_id consistent"
LONGEST_PAUSE_SECONDS = 2  # of the agents in timed_workloads.py
SMG_SLOTS = 64  # what smg assumes of a vLLM
SMG_BATCH_SLOTS = 5  # so many prompts of the long batch leave an engine some memory


@dataclass(frozen=True)
class TunedRouter:
    """A router with settings for one kind of traffic."""

    tuning: str  # what an operator has to set, for the report
    start: Starter
    names_sessions: bool = False  # its clients send X-Session-Id
    describes_turns: bool = False  # they also send program_context
    chat_headers: dict[str, str] = field(default_factory=dict)
    batch_headers: dict[str, str] = field(default_factory=dict)
    engine_flags: tuple[str, ...] = ()  # for vLLM


def nginx(method: str, bed: Testbed, engines: list[int], ports: list[int]) -> None:
    """Start nginx with a method of balancing."""
    for port in ports:
        start_balancer(bed, engines, method, port)


def with_flags(name: str, *flags: str) -> Starter:
    """Return the starter of smg or vllm-router."""

    def start(bed: Testbed, engines: list[int], ports: list[int]) -> None:
        urls = [f"http://{HOST}:{engine}" for engine in engines]
        start_rival(bed, name, urls, ports, flags)

    return start


def behind_hash(
    start: Starter, bed: Testbed, engines: list[int], ports: list[int]
) -> None:
    """Start a router whose replicas share nothing. If there are several, nginx keeps each session at one."""
    if len(ports) == 1:
        start(bed, engines, ports)
        return
    replicas = [next(PORTS) for _ in ports]
    start(bed, engines, replicas)
    nginx(SESSION_HASH, bed, replicas, ports)


# What vllm-router is told of the engines' timing: that of gpu_timing.py, and that of the profile deepseek-v3.
LLAMA_COSTS: dict[str, object] = {
    "prefill_cost_model": {
        "intercept_seconds": 0.01,
        "linear_seconds_per_1k_tokens": 0.107,
        "quadratic_seconds_per_1k_tokens_squared": 0.00097,
        "decode_throughput_alpha": 0.15,
    },
    "decode_throughput_model": {
        "fixed_step_seconds": 0.029,
        "batch_step_seconds_per_request": 0.00024,
        "context_step_seconds_per_token": 3.5e-8,
    },
}
DEEPSEEK_COSTS: dict[str, object] = {
    "prefill_cost_model": {
        "intercept_seconds": 0.029,
        "linear_seconds_per_1k_tokens": 0.033,
        "quadratic_seconds_per_1k_tokens_squared": 0.00173,
        "decode_throughput_alpha": 0.15,
    },
    "decode_throughput_model": {
        "fixed_step_seconds": 0.0076,
        "batch_step_seconds_per_request": 0.00068,
        "context_step_seconds_per_token": 1.8e-8,
    },
}


def program_scheduling(
    costs: dict[str, object], bed: Testbed, engines: list[int], ports: list[int]
) -> None:
    """Start vllm-router's admission of sessions.

    Several replicas are each told half of a cache. With a third, the longest sessions fit nowhere and
    wait beside idle engines. With all of it, the replicas admit too many.
    """
    cache_part = 1 if len(ports) == 1 else 0.5
    config = {
        "global_queue": True,
        "token_capacity_per_dp_rank": int(0.95 * CACHE_TOKENS * cache_part),
        # With the default, a hash, engines idle while sessions wait for others.
        "binding_strategy": "reasoning_token_balance",
        "cross_rank_headroom_ratio": 1.0,
        "low_watermark_ratio": 0.8,
        **costs,
    }
    flags = [
        "--enable-program-scheduling",
        f"--program-scheduling-config-json={json.dumps(config)}",
    ]
    with_flags("vllm-router", *flags)(bed, engines, ports)


def program_context(session: str, last: bool) -> dict[str, object]:
    """Return the members of a body that tell program_scheduling whether a session will return, and how soon."""
    context = {
        "program_id": session,
        "expected_resume": not last,
        "kv_retention_ttl_seconds": LONGEST_PAUSE_SECONDS + 1,
    }
    # vLLM accepts no object as a value here.
    return {"vllm_xargs": {"agentic_context": json.dumps(context)}}


def smg_priorities(
    batch_slots: int, bed: Testbed, engines: list[int], ports: list[int]
) -> None:
    """Start smg's priority scheduler, in which chats reserve all of each engine's slots but the batch's."""
    patient = {
        "queue_size": 1024,
        "queue_timeout_secs": 600,
        "starvation_threshold_secs": 600,
        "can_preempt": False,
    }
    reserves = dict.fromkeys(("system", "default", "bulk"), 0)
    reserves["interactive"] = (SMG_SLOTS - batch_slots) * len(engines)
    classes = {name: patient | {"reserved_floor": n} for name, n in reserves.items()}
    config = bed.scratch / "classes.yaml"
    config.write_text(json.dumps({"classes": classes}))
    # At the default interval, all prompts of ten seconds go to the same engine.
    flags = f"""--priority-scheduler-enabled --priority-scheduler-config={config}
        --priority-scheduler-default-max-class=interactive --policy=least_load
        --load-monitor-interval=1 --least-load-mean-prefill-tokens=19000"""
    with_flags("smg", *flags.split())(bed, engines, ports)


def llm_d_sessions(bed: Testbed, engines: list[int], ports: list[int]) -> None:
    """Start llm-d with session affinity."""
    for port in ports:
        start_llm_d(
            bed, "llm-d-affinity", engines, CACHE_TOKENS, port, session_affinity
        )


def llm_d_thunder(
    bed: Testbed,
    engines: list[int],
    ports: list[int],
    lease_seconds: int = LONGEST_PAUSE_SECONDS,
    cache_percent: int = 100,
) -> None:
    """Start llm-d's admission of sessions. The replicas divide that part of the caches."""
    tune = partial(thunder_agent, lease_seconds, cache_percent / 100 / len(ports))
    for port in ports:
        start_llm_d(bed, "llm-d-affinity", engines, CACHE_TOKENS, port, tune)


VLLM_LOW_PRIORITY = {"X-Vllm-Priority": "10"}
TUNED = {
    "nginx": TunedRouter("`least_conn`", partial(nginx, "least_conn")),
    "nginx-hash": TunedRouter(
        "a hash of the session's name",
        partial(nginx, SESSION_HASH),
        names_sessions=True,
    ),
    "nginx-priority": TunedRouter(
        "`least_conn` and vLLM's priority",
        partial(nginx, "least_conn"),
        batch_headers=VLLM_LOW_PRIORITY,
    ),
    "smg-hash": TunedRouter(
        "a hash of the session's name",
        with_flags(
            "smg", "--policy=consistent_hashing", "--routing-key-headers=x-session-id"
        ),
        names_sessions=True,
    ),
    "smg-priority": TunedRouter(
        "its priority scheduler, with slots and a prompt length that fit the long prompts",
        partial(smg_priorities, SMG_BATCH_SLOTS),
        chat_headers={"X-SMG-Priority": "interactive"},
        batch_headers={"X-SMG-Priority": "bulk"},
    ),
    "vllm-router-hash": TunedRouter(
        "a hash of the session's name",
        with_flags("vllm-router", "--policy=consistent_hash"),
        names_sessions=True,
    ),
    "vllm-router-programs": TunedRouter(
        "program scheduling, told the engines' timing and cache size, and each session's name, pauses and end; replicas get half of the caches each, behind a session hash",
        partial(behind_hash, partial(program_scheduling, LLAMA_COSTS)),
        names_sessions=True,
        describes_turns=True,
    ),
    "vllm-router-priority": TunedRouter(
        "vLLM's priority", with_flags("vllm-router"), batch_headers=VLLM_LOW_PRIORITY
    ),
    "llm-d-sessions": TunedRouter(
        "session affinity, behind a session hash",
        partial(behind_hash, llm_d_sessions),
        names_sessions=True,
    ),
    "llm-d-thunder": TunedRouter(
        "ThunderAgent, told the sessions' names and their longest pause; replicas get equal parts of the caches, behind a session hash",
        partial(behind_hash, llm_d_thunder),
        names_sessions=True,
    ),
}
# Further settings, among which another timing has its best. --routers of versus_readme.py tries them.
TUNED |= {
    f"smg-priority-{slots}": replace(
        TUNED["smg-priority"],
        tuning=f"its priority scheduler, with {slots} slots of each engine for the batch, and told the prompts' length",
        start=partial(smg_priorities, slots),
    )
    for slots in (2, 3, 4)
}
TUNED |= {
    f"llm-d-thunder-{lease}s-{percent}": replace(
        TUNED["llm-d-thunder"],
        tuning=f"ThunderAgent, told the sessions' names; it fills {percent} % of the caches, and keeps an idle session for {lease} s",
        start=partial(llm_d_thunder, lease_seconds=lease, cache_percent=percent),
    )
    for lease, percent in ((1, 100), (3, 100), (5, 100), (2, 90))
}
TUNED |= {
    f"{SMG_MESH}-{name}": TunedRouter(
        f"its mesh, and `{flag}`", with_flags(SMG_MESH, flag)
    )
    for name, flag in (
        ("match", "--cache-threshold=0.6"),
        ("balance", "--balance-abs-threshold=4"),
    )
}
TUNED["vllm-router-programs-deepseek"] = replace(
    TUNED["vllm-router-programs"],
    start=partial(behind_hash, partial(program_scheduling, DEEPSEEK_COSTS)),
)
TUNED["vllm-router-events"] = TunedRouter(
    "`kv_aware`; the engines need `/render`, and KV events with a topic and whole hashes of `sha256_cbor`",
    with_flags("vllm-router", "--policy=kv_aware"),
)
TUNED["vllm-router-balance"] = TunedRouter(
    "`--balance-abs-threshold=4`",
    with_flags("vllm-router", "--balance-abs-threshold=4"),
)
TUNED["vllm-router-priority-least"] = replace(
    TUNED["vllm-router-priority"],
    tuning="`least_load` and vLLM's priority",
    start=with_flags("vllm-router", "--policy=least_load"),
)
# With this flag, vLLM first runs the waiting requests whose prompts are cached. The window spans all agents of the burst.
ADMISSION_WINDOW = "--cache-aware-admission-window=128"
TUNED |= {
    f"{name}-window": replace(
        TUNED[name],
        tuning=f"{TUNED[name].tuning}; vLLM has `{ADMISSION_WINDOW}`",
        engine_flags=(ADMISSION_WINDOW,),
    )
    for name in ("nginx-hash", "llm-d-thunder-3s-100", "vllm-router-programs-deepseek")
}
