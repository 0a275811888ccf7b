"""The report of versus_gpu.py, and its checks."""

from collections.abc import Iterator
from pathlib import Path
from statistics import mean
from typing import Any

from gpu_models import CACHE_KINDS
from gpu_rows import FLEETS, GPU_ROWS
from profile_timing import timing_named
from ratios import RATIO_NOTE, RATIO_TITLES, Run, compare_runs
from readme_table import DETAILS, average
from report import (
    MOST_LAG_MS,
    Goal,
    Promises,
    at_most,
    named,
    read_runs,
    table_head,
    table_row,
)
from timed_models import MODEL_TOLERANCE
from timed_results import MOST_ENGINE_LAG_MS

# How much longer or shorter a probe may take beside busy engines than beside idle ones.
SHARE_TOLERANCE = 0.15
HIT_TOLERANCE = 0.1  # of the prompt tokens, between the expected and the cached ones
PROBES = {"prompt_ms": "the prompt", "token_ms": "a token"}
COSTS = {
    "decode_step_ns": "step, ns",
    "experts_ns": "experts, ns",
    "sequence_ns": "each answer, ns",
    "context_token_ns": "each token of context, ns",
    "prompt_token_ns": "each prompt token, ns",
    "pair_ps": "each pair, ps",
}
RUN_DETAILS = {"row": "row"} | {
    name: title
    for name, title in DETAILS.items()
    if name not in ("workload", "chunks", "is_hybrid")
}


def check_shares(shares: dict[str, Any]) -> Promises:
    """Check that each engine is as quick beside busy engines as one is beside idle ones."""
    for field, title in PROBES.items():
        idle = average(shares["beside_idle"], field)
        ratios = [probe[field] / idle for probe in shares["beside_busy"]]
        text = f"beside busy engines, {title} takes {min(ratios):.2f} to {max(ratios):.2f} times as long as beside idle ones"
        is_equal = all(abs(ratio - 1) <= SHARE_TOLERANCE for ratio in ratios)
        yield is_equal, f"{text}, want 1 ± {SHARE_TOLERANCE}"


def share_of(turns: list[dict[str, int]], field: str) -> float:
    """Return the expected or the cached part of the turns' prompt tokens."""
    return sum(turn[field] for turn in turns) / sum(turn["prompt"] for turn in turns)


class GpuResults:
    """The latest line of each measurement in a file of JSON lines."""

    def __init__(self, path: Path) -> None:
        fields = "part", "name", "row", "router", "seed"
        self.lines = {
            tuple(line[field] for field in fields if field in line): line
            for line in read_runs(path)
        }
        self.gpus = sorted({line["gpu"] for line in self.lines.values()})

    def select(self, *prefix: object) -> dict[Any, Run]:
        """Return the successful measurements whose keys begin so, by the last field of their keys."""
        keys = sorted(key for key in self.lines if key[: len(prefix)] == prefix)
        return {k[-1]: self.lines[k] for k in keys if "error" not in self.lines[k]}

    def runs(self) -> list[Run]:
        """Return all runs that have figures."""
        return [
            run
            for name, gpu_row in GPU_ROWS.items()
            for router in gpu_row.row.routers
            for run in self.select("run", name, router).values()
        ]

    def table(self) -> Iterator[str]:
        """Yield the tables that have rows, in Markdown."""
        if all(self.gpus):
            yield f"`make versus RUN=gpu`: real vLLM with random weights, on one {', '.join(self.gpus)}."
        else:
            yield "`make versus RUN=gpu` on timed engines. **No GPU ran.**"
        for section in (
            self.router_table,
            self.share_table,
            self.cache_table,
            self.step_table,
            self.run_table,
        ):
            head, *rows = section()
            if rows:
                yield head
                yield from rows

    def router_table(self) -> Iterator[str]:
        """Yield each router's means, and KVCA's ratio to them."""
        titles = ["traffic", "engines", "router", "seeds", "mean answer, s"]
        yield f"\n## Routers\n\n{RATIO_NOTE}\n\n{table_head([*titles, *RATIO_TITLES])}"
        for name, gpu_row in GPU_ROWS.items():
            row = gpu_row.row
            engines = f"{gpu_row.engines} × {FLEETS[gpu_row.fleet].model.shape}"
            ours = self.select("run", name, row.routers[0])
            for router in row.routers:
                runs = (
                    ours
                    if router == row.routers[0]
                    else self.select("run", name, router)
                )
                if runs:
                    seconds = f"{average([*runs.values()]):.2f}"
                    cells = [row.title, engines, router, len(runs), seconds]
                    yield table_row([*cells, *compare_runs(ours, runs)])

    def share_table(self) -> Iterator[str]:
        """Yield the times of the probes."""
        titles = [
            "fleet",
            "engine",
            "16,000 prompt tokens, ms",
            "each further token, ms",
        ]
        yield f"\n## Shares of the GPU\n\n{table_head(titles)}"
        for name, shares in self.select("shares").items():
            for case in ("undivided", "beside_idle", "beside_busy"):
                times = [", ".join(str(p[f]) for p in shares[case]) for f in PROBES]
                yield table_row([name, case.replace("_", " "), *times])

    def cache_table(self) -> Iterator[str]:
        """Yield the sizes and the hits of each kind of cache."""
        text = "Sizes are in tokens. Hits are parts of the prompt tokens: first KVCA's expectation, then the engine's report."
        titles = ["cache", "shape", "size in vLLM's log", "KVCA's kind"]
        titles += ["KVCA's size", "tokens that returning chats found"]
        titles += ["KVCA's size after their return", "hits of immediate follow-ups"]
        titles += ["hits of returning chats"]
        yield f"\n## Caches\n\n{text}\n\n{table_head(titles)}"
        for name, cache in self.select("cache").items():
            before, after = (
                "{value:,} ({from})".format_map(cache[when]["tokens"])
                for when in ("capacity", "learned_capacity")
            )
            found = sum(turn["cached"] for turn in cache["returns"])
            cells = [name, CACHE_KINDS[name].shape, f"{cache['logged_tokens']:,}"]
            cells += [cache["capacity"]["kind"]["value"], before, f"{found:,}", after]
            for turns in (cache["follow_ups"], cache["returns"]):
                shares = share_of(turns, "expected"), share_of(turns, "cached")
                cells.append("{:.1%}, {:.1%}".format(*shares))
            yield table_row(cells)

    def step_table(self) -> Iterator[str]:
        """Yield the fitted costs of a step above those of the simulator's profile."""
        titles = ["fleet", "costs", *COSTS.values()]
        titles += ["steps without prompts", "steps with prompts"]
        yield f"\n## Step times\n\n{table_head(titles)}"
        for name, steps in self.select("steps").items():
            kinds = steps["decode"], steps["prefill"]
            fitted = [f"{steps['fitted'][cost]:,}" for cost in COSTS]
            fit = "{steps:,} of {mean_ms} ms on average; median error {fit_error:.0%}"
            yield table_row([name, "fitted", *fitted, *map(fit.format_map, kinds)])
            profile = timing_named(steps["profile"])
            costs = [f"{getattr(profile, cost):,}" for cost in COSTS]
            ratios = [f"{k['profile_ratio']:.2f} of the measured time" for k in kinds]
            yield table_row([name, f"profile `{steps['profile']}`", *costs, *ratios])

    def run_table(self) -> Iterator[str]:
        """Yield the figures of each run."""
        yield f"\n## All runs\n\n{table_head([*RUN_DETAILS.values()])}"
        for run in self.runs():
            yield table_row(run.get(field, "") for field in RUN_DETAILS)

    def promises(self) -> Promises:
        """Yield what makes the figures unsound, and the goals for KVCA's assumptions. A loss of KVCA breaks nothing."""
        if len(self.gpus) > 1:
            yield False, "the runs are from different devices: give each its own --out"
        for key, line in self.lines.items():
            if "error" in line:
                yield False, f"{', '.join(map(str, key))}: {line['error']}"
        for name, shares in self.select("shares").items():
            for check in named(f"fleet {name}", check_shares(shares)):
                # Timed engines only sleep. What they share is the CPU, which each run checks.
                yield check if shares["gpu"] else Goal(*check)
        for name, cache in self.select("cache").items():
            turns = cache["returns"]
            error = abs(share_of(turns, "expected") - share_of(turns, "cached"))
            text = f"cache {name}: the expected hits of returning chats are off by {error:.3f} of their tokens"
            yield at_most(error, HIT_TOLERANCE, text)
        for run in self.runs():
            name = f"{run['row']}, {run['router']}, seed {run['seed']}"
            yield from named(name, self.check_run(run))

    def check_run(self, run: Run) -> Promises:
        """Check that a run is sound, and compare it with the simulation of its recording."""
        if run["failed"]:
            yield False, f"{run['failed']} requests failed"
        engine_lag_ms = run.get("engine_lag_ms", 0)
        if run["lag_ms"] > MOST_LAG_MS or engine_lag_ms > MOST_ENGINE_LAG_MS:
            yield False, "clients or engines lacked CPU: repeat it on an idler machine"
        simulations = self.select("simulation", run["row"], run["router"])
        if run["seed"] in simulations:
            real = run["answer_seconds"]
            simulated = mean(simulations[run["seed"]]["answer_seconds"])
            error = simulated / real - 1
            text = f"the simulated answers take {simulated:.2f} s, and the real ones {real:.2f} s ({error:+.0%})"
            yield Goal(abs(error) <= MODEL_TOLERANCE, text)
