"""Draws the resources and the latency of a soak test over time."""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import matplotlib as mpl
from matplotlib.figure import Figure

from interop.failures.soak.growth import RESOURCES, by_process
from interop.failures.soak.monitor import Monitor

# These remain distinct with colour blindness.
COLOURS: Final = ("#0072b2", "#d55e00", "#009e73")
PERCENTILES: Final = {"median": (0.5, "#333333"), "p99": (0.99, "#999999")}


def percentile(values: Sequence[float], fraction: float) -> float:
    """Return the value that this fraction of the values do not exceed, or NaN if there is none."""
    return sorted(values)[math.ceil(fraction * len(values)) - 1] if values else math.nan


def draw(monitor: Monitor, fault_times_s: Sequence[float], file: Path) -> None:
    """Write one panel per resource and one for the latency. Dotted lines mark the faults."""
    figure = Figure(figsize=(10, 8), layout="constrained")
    *panels, latency = figure.subplots(len(RESOURCES) + 1, sharex=True)
    for panel, resource in zip(panels, RESOURCES, strict=True):
        for (name, samples), colour in zip(monitor.usage.items(), COLOURS, strict=True):
            for number, process in enumerate(by_process(samples)):
                minutes = [sample.at_s / 60 for sample in process]
                label = None if number else f"node {name}"
                panel.plot(minutes, list(map(resource.value, process)), color=colour, label=label)
        panel.set(ylabel=resource.title, ylim=(0, 1.1 * panel.get_ylim()[1]))
    minutes = [period.at_s / 60 for period in monitor.latencies]
    for label, (fraction, colour) in PERCENTILES.items():
        values = [1000 * percentile(period.seconds, fraction) for period in monitor.latencies]
        latency.plot(minutes, values, color=colour, label=label)
    latency.set(ylabel="confirm latency (ms)", yscale="log", xlabel="minutes")
    for panel in (*panels, latency):
        panel.spines[["top", "right"]].set_visible(False)
        for at_s in fault_times_s:
            panel.axvline(at_s / 60, color="#bbbbbb", linestyle=":", zorder=0)
    for panel in (panels[0], latency):
        panel.legend(loc="lower right", bbox_to_anchor=(1, 1), ncols=len(COLOURS), frameon=False)
    file.parent.mkdir(parents=True, exist_ok=True)
    with mpl.rc_context({"svg.fonttype": "none"}):
        figure.savefig(file)
