"""Measures how busy the machine is during a run."""

import os
import platform
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import quantiles

TIMER_SECONDS = 0.02


@dataclass(frozen=True)
class MachineLoad:
    """The load of all processes, those of the run included."""

    busy_percent: float  # of all cores' time
    lag_ms: float  # the 99th percentile of how late this process's timers fired


def describe_machine() -> str:
    """Return the processor, the cores, the memory and the kernel."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processor = model[1] if model else platform.machine()
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{processor}, {os.cpu_count()} cores, {memory:.0f} GB memory, Linux {platform.release()}"


def cpu_ticks() -> tuple[int, int]:
    """Return the idle and the total ticks of all cores since the machine started."""
    # user, nice, system, idle, iowait, irq, softirq, steal
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def watch_machine(done: Callable[[], bool]) -> MachineLoad:
    """Measure until done, which is asked after each timer, and for two timers at least."""
    idle_before, total_before = cpu_ticks()
    lags: list[float] = []
    while not done() or len(lags) < 2:
        start = time.monotonic()
        time.sleep(TIMER_SECONDS)
        lags.append(time.monotonic() - start - TIMER_SECONDS)
    idle, total = cpu_ticks()
    busy = 1 - (idle - idle_before) / (total - total_before)
    return MachineLoad(round(100 * busy), round(1000 * quantiles(lags, n=100)[-1], 1))
