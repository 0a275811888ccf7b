"""Starts llm-d's real endpoint picker behind the Envoy of deploy/envoy."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness.processes import HOST, PORTS, Testbed, greet

ENVOY_CONFIG = Path(__file__).resolve().parents[3] / "deploy/envoy/envoy.yaml"
ENVOY_PORT, PICKER_PORT = 10000, 9002  # as ENVOY_CONFIG has them
BLOCK_TOKENS = 64  # the least that the picker tracks

# The plugins that choose a pod, with the weights of the scorers. The names are the simulator's.
PROFILES: dict[str, dict[str, int | None]] = {
    # The Helm chart's default.
    "llm-d": {
        "queue-scorer": 2,
        "kv-cache-utilization-scorer": 2,
        "prefix-cache-scorer": 3,
    },
    # The guide "optimized baseline".
    "llm-d-affinity": {"prefix-cache-affinity-filter": None, "token-load-scorer": 1},
}


def picker_config(name: str, endpoints: Path, cache_tokens: int) -> dict[str, object]:
    """Return the configuration of a profile. It tells the caches' size, which the picker would overestimate."""
    cache = {
        "autoTune": False,
        "blockSizeTokens": BLOCK_TOKENS,
        "lruCapacityPerServer": cache_tokens // BLOCK_TOKENS,
    }
    steps = [
        {"pluginRef": plugin, **({"weight": weight} if weight else {})}
        for plugin, weight in PROFILES[name].items()
    ]
    return {
        "apiVersion": "llm-d.ai/v1",
        "kind": "EndpointPickerConfig",
        "plugins": [
            {"type": "file-discovery", "parameters": {"path": str(endpoints)}},
            {"type": "approx-prefix-cache-producer", "parameters": cache},
            {"type": "inflight-load-producer"},
            *({"type": plugin} for plugin in PROFILES[name]),
        ],
        "schedulingProfiles": [{"name": "default", "plugins": steps}],
        "dataLayer": {"discovery": {"endpoints": {"pluginRef": "file-discovery"}}},
    }


def session_affinity(config: dict[str, Any]) -> None:
    """Keep each X-Session-Id on the pod that the profile chose for its first turn."""
    name = "session-affinity-filter"
    config["plugins"].append({"type": name, "parameters": {"strategy": "session_id"}})
    config["schedulingProfiles"][0]["plugins"].insert(0, {"pluginRef": name})


def thunder_agent(
    pause_seconds: int, cache_part: float, config: dict[str, Any]
) -> None:
    """Admit sessions to a part of each cache, as llm-d's sample thunderagent-config.yaml does. They wait four minutes at most."""
    name = "thunder-agent"
    identity = {"additionalSessionHeaders": ["x-session-id"]}
    gate = {
        "idleLeaseSeconds": pause_seconds,
        "utilThreshold": cache_part,
        "headWaitStarvationMs": 240_000,
    }
    config["plugins"].append({"type": "agent-identity", "parameters": identity})
    config["plugins"].append({"type": name, "parameters": gate})
    config["schedulingProfiles"][0]["plugins"] = [{"pluginRef": name}]
    config["featureGates"] = ["flowControl"]
    config["flowControl"] = {
        "defaultRequestTTL": "0s",
        "saturationDetector": {"pluginRef": name},
        "defaultPriorityBand": {"fairnessPolicyRef": name},
    }


def start_llm_d(
    bed: Testbed,
    name: str,
    engines: list[int],
    cache_tokens: int,
    port: int,
    tune: Callable[[dict[str, Any]], None] | None = None,
) -> None:
    """Start a picker of PROFILES for the engines' ports, and Envoy on a port. Raise RuntimeError if that fails.

    tune changes the profile's configuration.
    """
    folder, picker_port = bed.scratch / f"llm-d-{port}", next(PORTS)
    folder.mkdir()
    endpoints, config = folder / "endpoints.json", folder / "picker.json"
    pods = [{"name": f"e{p}", "address": HOST, "port": str(p)} for p in engines]
    endpoints.write_text(json.dumps({"endpoints": pods}))
    settings = picker_config(name, endpoints, cache_tokens)
    if tune:
        tune(settings)
    config.write_text(json.dumps(settings))
    options = f"""--config-file {config} --pool-name engines --pool-namespace default
        --grpc-port {picker_port} --grpc-health-port {next(PORTS)} --metrics-port {next(PORTS)}
        --health-checking --secure-serving=false --metrics-endpoint-auth=false --tracing=false"""
    if tune:
        options += " --allow-experimental-plugins"
    # This profile doesn't route by the engines' gauges. Three pickers that read them every 50 ms starve the engines.
    if name == "llm-d-affinity":
        options += " --refresh-metrics-interval=250ms"
    picker = bed.start(bed.tools / "llm-d/bin/epp", *options.split())

    envoy = folder / "envoy.yaml"
    text = ENVOY_CONFIG.read_text().replace(f" {ENVOY_PORT}}}", f" {port}}}")
    envoy.write_text(text.replace(f" {PICKER_PORT}}}", f" {picker_port}}}"))
    options = f"--config-path {envoy} --concurrency 1 --disable-hot-restart -l warn"
    bed.start(bed.tools / "envoy/bin/envoy", *options.split())
    picker.wait_until(lambda: greet(port, bed.model))
