"""Take a real cluster through its maintenance procedures: python -m interop.failures.lifecycle

Prints the longest wait for a confirm in each step. If a step fails or a confirmed message is lost,
the exit code is 1 and the logs are kept.
"""

import argparse
import logging
import os
import shutil
import sys
import tempfile
import time
import warnings
from pathlib import Path
from typing import Final

from interop.failures.lifecycle import credentials, machines
from interop.failures.lifecycle.cluster import Cluster
from interop.failures.lifecycle.load import Load
from interop.failures.record import SHOWN
from tests.support.cluster.zookeeper import is_installed

STEPS: Final = (
    # On three nodes.
    credentials.renew_certificates,
    credentials.change_secret,
    credentials.move_zookeeper,
    machines.grow,
    # On six nodes.
    machines.rebalance,
    machines.lose_zone,
    machines.replace_machines,
    machines.shrink,
)
ROW: Final = "{:<22}{:>10}{:>11}{:>8}{:>14}"


def run(cluster: Cluster, load: Load, names: list[str]) -> bool:
    """Run the named steps, and return whether all guarantees held."""
    cluster.create(machines.FIRST_NODES)
    load.start()
    load.take_longest_wait()
    record = load.record
    print(ROW.format("step", "duration", "confirmed", "nacked", "longest wait"), flush=True)
    for step in [each for each in STEPS if each.__name__ in names]:
        started_at, confirmed, refused = time.monotonic(), record.confirmed, record.refused
        step(cluster)
        cluster.wait_whole()
        wait = f"{load.take_longest_wait():.2f} s"
        duration = f"{time.monotonic() - started_at:.0f} s"
        counts = (record.confirmed - confirmed, record.refused - refused)
        print(ROW.format(step.__name__, duration, *counts, wait), flush=True)
    lost = load.count_lost()
    print(f"\n{record.confirmed:,} messages confirmed, {lost:,} lost")
    for problem in record.problems[:SHOWN]:
        print(problem)
    return not (lost or record.problems)


def main() -> int:
    """Return the exit code."""
    names = [step.__name__ for step in STEPS]
    parser = argparse.ArgumentParser("python -m interop.failures.lifecycle", description=__doc__)
    parser.add_argument("--steps", nargs="+", choices=names, default=names, help="default: all")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if the run passes")
    options = parser.parse_args()
    if not is_installed():
        print("ZooKeeper is not installed: apt-get install zookeeper")
        return 1
    # pika logs every lost connection.
    logging.disable(logging.CRITICAL)
    warnings.filterwarnings("ignore", "BlockingConnection is deprecated")
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    cluster = Cluster(Path(tempfile.mkdtemp(prefix="amqbroker-lifecycle-")))
    load, has_passed = Load(cluster), False
    try:
        has_passed = run(cluster, load, options.steps)
    finally:
        load.end()
        cluster.end()
        if has_passed and not options.keep:
            shutil.rmtree(cluster.folder)
        else:
            print(f"The logs are in {cluster.folder}.")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
