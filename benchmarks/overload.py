"""Overload every way in which bodies leave a node, and check that the memory watermark holds.

    make bench ARGS="overload"
    make bench ARGS="overload --sample"
    make bench ARGS="overload --against ../before --rabbitmq PREFIX --paths mirrors"

A cell combines a path, a shape and a pace. The shape 2048x400 has 400 receivers, each with a
message of 2,048 KiB. A slow receiver needs half a second for it, and a stalled one never reads. Two
healthy receivers join last: one of the same kind, and a consumer of a small message. For `mirrors`,
one message is fanned out to that many quorum queues, while one node has slow syncs or is stopped
for two seconds. `ctl` has at most 60 receivers. The consumers of `later` have read a first message,
and have not acknowledged it. A cell passes if

- each node's resident memory stays below 1.5 times the watermark of 410 MiB;
- every receiver that reads gets its message, and all nodes stay in the cluster;
- ten seconds after the receivers have left, no alarm is set and a message passes through.

`wait` is the time until the healthy receivers have their messages. A node is killed at 3 GiB. The
requirements and the simulated syncs are those of cloud.py. Exits with 1 if this build fails a cell.
"""

import argparse
import asyncio
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from _broker import Installed, table
from _testbed import RABBITMQ, THIS, builds
from production.deployment import Deployment
from production.overload import PACES, PATHS, WATERMARK_MIB, Cell, Trial

SHAPES = ["16384x1", "16384x40", "2048x400"]
SAMPLE = [Cell("consumers", 16384, 40, "stalled"), Cell("mirrors", 4096, 100, "fast")]
HEADINGS = ["broker", "path", "KiB", "receivers", "pace", "peak MiB", "wait s", "small s", "result"]


def run_cells(name: str, broker: Installed | Path, cells: list[Cell], timeout_s: float) -> list:
    """Run the cells of one path. They share a deployment until one of them fails."""
    rows, remaining = [], list(cells)
    while remaining:
        with ExitStack() as stack:
            deployment = Deployment(stack, PATHS[cells[0].path], 0, WATERMARK_MIB)
            deployment.start(broker)
            trial, problem = Trial(deployment), ""
            while remaining and not problem:
                cell = remaining.pop(0)
                problem = asyncio.run(trial.run(cell, timeout_s))
                waits = [
                    f"{trial.waits[key]:.1f}" if key in trial.waits else "-"
                    for key in ("all", "small")
                ]
                peaks = " ".join(map(str, trial.peaks_mib))
                rows.append([name, *map(str, cell), peaks, *waits, problem or "ok"])
                print(" | ".join(rows[-1]), file=sys.stderr, flush=True)
    return rows


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    for option, values in (("paths", PATHS), ("shapes", SHAPES), ("paces", PACES)):
        add(
            f"--{option}",
            type=partial(str.split, sep=","),
            default=",".join(values),
            help="(%(default)s)",
        )
    add("--sample", action="store_true", help="run two cells, in under a minute")
    add("--python", default=sys.executable, help="the interpreter that runs amqbroker")
    add("--against", type=Path, help="another checkout or virtual environment")
    add("--rabbitmq", type=Path, metavar="PREFIX", help="compare with RabbitMQ")
    add("--only-others", action="store_true", help="leave this build out")
    add("--jobs", type=int, default=3, help="paths that run at the same time (%(default)s)")
    add("--timeout", type=float, default=120, help="seconds allowed per cell (%(default)s)")
    options = parser.parse_args()
    if unknown := (set(options.paths) - set(PATHS)) | (set(options.paces) - set(PACES)):
        parser.error(f"unknown paths or paces: {', '.join(sorted(unknown))}")
    shapes = [tuple(map(int, shape.split("x"))) for shape in options.shapes]
    groups = [
        [
            Cell(path, kib, min(count, 60) if path == "ctl" else count, pace)
            for kib, count in shapes
            for pace in options.paces
        ]
        for path in options.paths
    ]
    brokers = builds(options) | ({RABBITMQ: options.rabbitmq} if options.rabbitmq else {})
    with ProcessPoolExecutor(options.jobs) as pool:
        runs = [
            pool.submit(run_cells, name, broker, cells, options.timeout)
            for name, broker in brokers.items()
            for cells in ([[cell] for cell in SAMPLE] if options.sample else groups)
            if (name, cells[0].path) != (RABBITMQ, "ctl")
            and not (name == THIS and options.only_others)
        ]
    rows = [row for run in runs for row in run.result()]
    print(table(HEADINGS, rows))
    return int(any(row[0] == THIS and row[-1] != "ok" for row in rows))


if __name__ == "__main__":
    sys.exit(main())
