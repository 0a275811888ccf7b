"""The tables of tuned routers in README and docs/figures.md, the routers that compete for each cell, and the report of their runs."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import mean

from ratios import RATIO_NOTE, RATIO_TITLES, Run, compare_runs
from report import MOST_LAG_MS, Promises, read_runs, table_head, table_row
from timed_results import MOST_ENGINE_LAG_MS
from timed_workloads import SMG_MESH
from tuned import TUNED
from workloads import KVCA_AGENTS, KVCA_AUTO, KVCA_NAMED

COLUMNS = ("kvca", "nginx", "smg", "vllm-router", "llm-d")
TUNING = {name: router.tuning for name, router in TUNED.items()} | {
    "kvca": "nothing",
    KVCA_NAMED: "nothing",
    KVCA_AGENTS: "`--max-active auto --queue-wait 10m --session-wait 4m`, without session names",
    KVCA_AUTO: "`--max-active auto --queue-wait 10m`, and a keys file with two priorities",
    "smg": "nothing",
    SMG_MESH: "its mesh",
    "vllm-router": "nothing",
    "llm-d-affinity": 'the guide "optimized baseline", told the cache size',
}
NOT_RUN = "llm-d 1.0.0 reads priorities only from Kubernetes, so it is not run beside batches."
# The table of all runs, by their fields.
DETAILS = {
    "workload": "workload",
    "chunks": "chunks",
    "is_hybrid": "hybrid",
    "router": "router",
    "seed": "seed",
    "answer_seconds": "mean answer, s",
    "p90_seconds": "p90",
    "cached_percent": "cached, %",
    "seconds": "all work, s",
    "median": "chats' first token, s: median",
    "p90": "p90",
    "token_ms": "each further token, ms",
    "unfinished": "unfinished chats",
    "throughput": "batch, tokens/s",
    "failed": "failed",
    "busy_percent": "CPU busy, %",
    "lag_ms": "clients' lag, ms",
    "engine_lag_ms": "engines' lag, ms",
}


@dataclass(frozen=True)
class Row:
    """One kind of traffic."""

    title: str
    workload: str  # one of TIMED_WORKLOADS, or of BATCHES
    # Each name begins with its column. A cell shows the one with the shortest answers.
    routers: tuple[str, ...]
    chunks: bool = False  # vLLM computes prompts in chunks of 512 tokens
    is_hybrid: bool = False  # the engines have Qwen3.5's layout of linear attention

    def workload_of(self, router: str) -> str:
        """Return the workload of a router's runs. nginx's hash has no state, so one run stands for any number of replicas."""
        if router.startswith("nginx-hash"):
            return self.workload.removesuffix("-replicas")
        return self.workload


WITHOUT_NAMES = ("nginx", SMG_MESH, "vllm-router", "llm-d-affinity")
WITH_NAMES = ("nginx-hash", "smg-hash", "vllm-router-hash", "llm-d-sessions")
IN_OVERLOAD = (KVCA_AGENTS, "nginx-hash", "vllm-router-programs", "llm-d-thunder")
LONG = Row(
    "chats beside a batch of long prompts",
    "long",
    ("kvca", "nginx-priority", "smg-priority", "vllm-router-priority"),
)
ROWS = {
    "unnamed": Row(
        "agents without session names, three replicas",
        "replicas",
        ("kvca", *WITHOUT_NAMES),
    ),
    # A rival may ignore the names, if it does better so.
    "named": Row(
        "agents with session names, three replicas",
        "replicas",
        (KVCA_NAMED, *WITH_NAMES, *WITHOUT_NAMES),
    ),
    "overload": Row(
        "twice the agents that the caches hold, one router",
        "too-many-agents",
        (*IN_OVERLOAD, "smg"),
    ),
    "overload-replicas": Row(
        "twice the agents that the caches hold, three replicas",
        "too-many-agents-replicas",
        (*IN_OVERLOAD, "smg-hash"),
    ),
    "long": LONG,
    "reasoning": replace(
        LONG,
        title="chats beside a batch of long answers, with unchanged settings",
        workload="reasoning",
    ),
    "chunks": replace(
        LONG, title=f"{LONG.title}, which vLLM computes in chunks", chunks=True
    ),
}
LEADS_IN_OVERLOAD = (
    "nginx-hash-window",
    "vllm-router-programs-deepseek",
    "llm-d-thunder-3s-100",
    "llm-d-thunder-3s-100-window",
)
# README's rows have KVCA, nginx, vllm-router, and the best other router of that row in ROWS. README.md beside this file has their tuning.
LEADS = {
    "unnamed": replace(
        ROWS["unnamed"], routers=("kvca", "nginx", SMG_MESH, "vllm-router-events")
    ),
    "hybrid": Row(
        "agents without session names, on Qwen3.5's layout, one router",
        "agents",
        ("kvca", "nginx", "smg", "vllm-router"),
        is_hybrid=True,
    ),
    "overload": replace(ROWS["overload"], routers=("kvca", *LEADS_IN_OVERLOAD)),
    "overload-replicas": replace(
        ROWS["overload-replicas"], routers=("kvca", *LEADS_IN_OVERLOAD)
    ),
    "offloading": Row(
        "the same agents, with CPU offloading that holds them all, one router",
        "offloaded-agents",
        ("kvca", "nginx-hash", "llm-d-thunder-3s-100"),
    ),
    "long": replace(
        LONG,
        routers=("kvca", "nginx-priority", "smg-priority-3", "vllm-router-priority"),
    ),
}


@dataclass(frozen=True)
class Table:
    """Rows whose engines have the same timing."""

    name: str  # for make versus RUN=NAME
    model: str
    profile: str  # as timing_named takes it
    rows: dict[str, Row]


TABLES = {
    "full": Table("readme", "Llama 2 70B on four H100 in 2023", "", ROWS),
    "leads": Table("leads", "DeepSeek V3 on eight H200", "deepseek-v3", LEADS),
}


def average(runs: list[Run], name: str = "answer_seconds") -> float:
    """Return a figure's mean over the seeds."""
    return float(mean(run[name] for run in runs))


def span(runs: list[Run], name: str, form: str) -> str:
    """Return a figure's range over the seeds, in a format such as .1f."""
    values = [run[name] for run in runs]
    low, high = format(min(values), form), format(max(values), form)
    return low if low == high else f"{low}–{high}"


def describe_cell(runs: list[Run]) -> str:
    """Return a router's mean answer, with the throughput of the batch if there is one."""
    if not runs:
        return "not run"
    text = span(runs, "answer_seconds", ".1f")
    if any(run.get("unfinished") for run in runs):
        text = f"over {text}"
    if "throughput" in runs[0]:
        text += f" ({span(runs, 'throughput', ',')})"
    return text


def verdict(ours: list[Run], rivals: list[list[Run]]) -> list[str]:
    """Return the cells that compare KVCA with the rival that has the shortest answers."""
    best = min(filter(None, rivals), key=average, default=[])
    return compare_runs(*({run["seed"]: run for run in runs} for runs in (ours, best)))


class ReadmeResults:
    """The latest run of each workload, router and seed in a file of JSON lines, with one table's timing."""

    def __init__(self, path: Path, table: Table) -> None:
        self.layout = table
        self.runs = {
            (r["workload"], r["chunks"], r["is_hybrid"], r["router"], r["seed"]): r
            for r in ({"is_hybrid": False} | run for run in read_runs(path))
            if r.get("profile", "") == table.profile
        }

    def cell(self, row: Row, column: str) -> list[Run]:
        """Return the runs of a column's best router, or none."""
        candidates = [
            [
                run
                for key, run in self.runs.items()
                if key[:4]
                == (row.workload_of(router), row.chunks, row.is_hybrid, router)
            ]
            for router in row.routers
            if router.startswith(column)
        ]
        return min(filter(None, candidates), key=average, default=[])

    def table(self) -> Iterator[str]:
        """Yield the table, the settings of its cells, and all runs, in Markdown."""
        rows = {
            row.title: [self.cell(row, c) for c in COLUMNS]
            for row in self.layout.rows.values()
        }
        rows = {title: cells for title, cells in rows.items() if any(cells)}
        yield f"`make versus RUN={self.layout.name}`, with the timing of {self.layout.model}."
        yield "Cells have the mean seconds of a whole answer, as the range of the seeds. A batch's tokens a second are in brackets."
        yield f'"Over" means that some chats had not ended with the run. {NOT_RUN}'
        yield f"KVCA is compared with the quickest other router. {RATIO_NOTE}\n"
        yield table_head(["traffic", *COLUMNS, *RATIO_TITLES])
        for title, cells in rows.items():
            yield table_row(
                [title, *map(describe_cell, cells), *verdict(cells[0], cells[1:])]
            )
        yield "\n## What had to be set\n"
        yield table_head(["traffic", *COLUMNS])
        for title, cells in rows.items():
            yield table_row(
                [title, *(TUNING[runs[0]["router"]] if runs else "" for runs in cells)]
            )
        yield "\n## All runs\n"
        yield table_head([*DETAILS.values()])
        for key in sorted(self.runs):
            yield table_row(self.runs[key].get(name, "") for name in DETAILS)

    def promises(self) -> Promises:
        """Yield what makes the table unsound. A loss of KVCA is a result, and breaks nothing."""
        for (workload, _, _, router, seed), run in self.runs.items():
            name = f"{workload}, {router}, seed {seed}"
            if run["failed"]:
                yield False, f"{name}: {run['failed']} requests failed"
            if (
                run["lag_ms"] > MOST_LAG_MS
                or run.get("engine_lag_ms", 0) > MOST_ENGINE_LAG_MS
            ):
                yield (
                    False,
                    f"{name}: clients or engines lacked CPU: repeat it on an idler machine",
                )
        for row in self.layout.rows.values():
            cells = filter(None, (self.cell(row, column) for column in COLUMNS))
            if len({frozenset(run["seed"] for run in runs) for runs in cells}) > 1:
                yield (
                    False,
                    f"{row.title}: the cells have different seeds: run the missing ones with --append",
                )
