"""Draws the CPU times that standard_workloads.py has measured. Requires matplotlib."""

from pathlib import Path

import matplotlib as mpl
from _testbed import RABBITMQ, THIS, Figures
from matplotlib.figure import Figure

# Colours that remain distinct with colour blindness, and a different marker for each broker.
STYLES = {THIS: ("#0072b2", "o"), RABBITMQ: ("#d55e00", "s")}
ROW_HEIGHT_INCHES = 0.24
# The workloads in which a consumer's acknowledgement can overtake the write of its message.
PARTLY_STORED = ("W3:", "W4:", "W6:", "W7:", "W12:")
FOOTNOTE = "* amqbroker does not store the messages that are acknowledged before their write."


def label(title: str) -> str:
    """Add the footnote's mark if it applies. A replicated quorum queue stores every message."""
    return f"{title} *" if title.startswith(PARTLY_STORED) and "quorum" not in title else title


def draw(rows: list[tuple[str, dict[str, Figures]]], file: Path) -> None:
    """Write a dot plot with one line per workload, on a logarithmic axis."""
    times = {
        title: {broker: row[broker]["cpu_us"] for broker in STYLES if broker in row}
        for title, row in rows
        if "cpu_us" in row[THIS]
    }
    figure = Figure(figsize=(10, 1 + ROW_HEIGHT_INCHES * len(times)), layout="constrained")
    axes = figure.subplots()
    for line, row in enumerate(times.values()):
        axes.hlines(line, min(row.values()), max(row.values()), color="#bbbbbb", zorder=1)
    for broker, (color, marker) in STYLES.items():
        points = [(row[broker], line) for line, row in enumerate(times.values()) if broker in row]
        if points:
            axes.scatter(*zip(*points, strict=True), color=color, marker=marker, label=broker)
    axes.set_yticks(range(len(times)), list(map(label, times)), fontsize=9)
    axes.set_ylim(len(times) - 0.5, -0.5)
    axes.set_xscale("log")
    axes.xaxis.set_major_formatter("{x:,g}")
    axes.set_xlabel("CPU time per message or connection, in µs (less is better)")
    figure.supxlabel(FOOTNOTE, fontsize=9)
    axes.grid(axis="x", color="#e5e5e5")
    axes.set_axisbelow(True)
    axes.spines[["top", "right"]].set_visible(False)
    figure.legend(loc="outside upper right", ncols=len(STYLES), frameon=False)
    # Keep text as text, and make the file depend only on the figures.
    with mpl.rc_context({"svg.fonttype": "none", "svg.hashsalt": "amqbroker"}):
        figure.savefig(file, metadata={"Date": None, "Creator": None})
