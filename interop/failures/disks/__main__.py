"""Give one node of a real cluster a bad disk, in many ways: python -m interop.failures.disks

Prints the lost messages of each case, and the time until three replicas were in sync again. If a
message is lost or the cluster does not heal, the exit code is 1 and the logs are kept.
"""

import argparse
import logging
import os
import shutil
import statistics
import sys
import tempfile
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import Final

from interop.failures.disks import cases
from interop.failures.disks.cases import Case
from interop.failures.disks.cluster import KEEPER, Cluster
from interop.failures.disks.io_errors import build_library
from interop.failures.disks.trial import Result, Trial
from interop.failures.machines import Machines
from interop.failures.network import Network, enter_own_namespaces
from tests.support.cluster.zookeeper import is_installed

# The nodes of the plain and of the encrypted cluster.
NODES: Final = {cases.PLAIN: ("a", "b", "c"), cases.ENCRYPTED: ("d", "e", "f")}
GOAL_S: Final = 10.0
ROW: Final = "{:<15}{:<12}{:<7}{:<10}{:<10}{:>10}{:>6}{:>14}{:>9}  {}"
COLUMNS: Final = ("file", "fault", "role", "moment", "storage", "confirmed", "lost")


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m interop.failures.disks", description=__doc__)
    parser.add_argument(
        "words",
        nargs="*",
        metavar="WORD",
        help="run only the cases that have all these words; 'flip,zero' matches either word",
    )
    sets = parser.add_mutually_exclusive_group()
    sets.add_argument("--sample", action="store_true", help="choose from a small sample")
    sets.add_argument("--all", action="store_true", help="choose from all combinations")
    parser.add_argument("--list", action="store_true", help="only list the cases")
    parser.add_argument(
        "--jobs", type=int, choices=(1, 2), default=2, help="clusters at a time (%(default)s)"
    )
    parser.add_argument(
        "--timeout", type=float, default=90.0, help="seconds that healing may take (%(default)s)"
    )
    parser.add_argument(
        "--python", default=sys.executable, help="test the release installed for this interpreter"
    )
    parser.add_argument("--keep", action="store_true", help="keep the logs even if the run passes")
    options = parser.parse_intermixed_args()
    pool = cases.every_case() if options.all else cases.SAMPLE if options.sample else cases.MATRIX
    wanted = [set(word.split(",")) for word in options.words]
    options.cases = [case for case in pool if all(each & set(case.words) for each in wanted)]
    if not options.cases:
        parser.error(f"no case matches {' '.join(options.words)}; see --list and --all")
    return options


class Matrix:
    """Runs the selected cases on a plain and an encrypted cluster, which share one ZooKeeper."""

    def __init__(self, folder: Path, options: argparse.Namespace) -> None:
        self._folder = folder
        self._options = options
        self._network = Network([node for nodes in NODES.values() for node in nodes], [KEEPER])
        self._library = build_library(folder)
        self._is_ending = Event()

    def run(self) -> list[Result]:
        keeper = Machines(self._folder, self._network, (), [KEEPER]).keepers[KEEPER]
        keeper.start()
        print(ROW.format(*COLUMNS, "unreplicated", "in sync", ""), flush=True)
        try:
            with ThreadPoolExecutor(self._options.jobs) as pool:
                try:
                    return [each for part in pool.map(self._run_cases, NODES) for each in part]
                finally:
                    self._is_ending.set()
        finally:
            keeper.kill()

    def _run_cases(self, storage: str) -> list[Result]:
        """Run the cases for one kind of storage, on the same cluster for as long as possible."""
        results: list[Result] = []
        cluster: Cluster | None = None
        try:
            for number, case in enumerate(self._options.cases):
                if case.storage != storage or self._is_ending.is_set():
                    continue
                if cluster is None:
                    cluster = self._new_cluster(case, number)
                    cluster.start_brokers()
                node = NODES[storage][len(results) % 3]
                results.append(Trial(cluster, case, node, self._options.timeout).run())
                print_result(results[-1], f"node {node} in {cluster.folder}")
                if results[-1].problems or case.may_change_id:
                    cluster.end()
                    cluster = None
        finally:
            if cluster is not None:
                cluster.end()
        return results

    def _new_cluster(self, case: Case, number: int) -> Cluster:
        cluster = Cluster(
            self._folder / f"{case.storage}-{number}",
            self._network,
            NODES[case.storage],
            self._library,
            is_encrypted=case.storage == cases.ENCRYPTED,
        )
        for broker in cluster.brokers.values():
            broker.use_python(self._options.python)
        return cluster


def print_result(result: Result, where: str) -> None:
    lost = ["-" if each is None else each for each in (result.lost, result.lost_unreplicated)]
    healed = "-" if result.healed_s is None else f"{result.healed_s:.1f} s"
    verdict = f"FAILED on {where}" if result.problems else "ok"
    row = ROW.format(*result.case.words, result.confirmed, *lost, healed, verdict)
    print("\n    ".join([row, *result.problems[:5]]), flush=True)


def print_summary(results: list[Result], seconds: float) -> None:
    print(
        f"\n{len(results)} cases in {seconds:.0f} s, "
        f"{sum(bool(each.problems) for each in results)} failed; "
        f"{sum(each.confirmed for each in results):,} messages confirmed, "
        f"{sum(each.lost or 0 for each in results):,} lost from replicated queues"
    )
    if times := [each.healed_s for each in results if each.healed_s is not None]:
        print(
            f"in sync again after {statistics.median(times):.1f} s (median), {max(times):.1f} s "
            f"(worst); {sum(each > GOAL_S for each in times)} above the goal of {GOAL_S:.0f} s"
        )


def main() -> int:
    """Return the exit code."""
    options = read_options()
    if options.list:
        print(*options.cases, sep="\n")
        return 0
    # pika logs every lost connection.
    logging.disable(logging.CRITICAL)
    warnings.filterwarnings("ignore", "BlockingConnection is deprecated")
    if not is_installed():
        print("ZooKeeper is not installed: apt-get install zookeeper")
        return 1
    # Without cached bytecode, compiling the broker would count as time to heal.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    enter_own_namespaces("interop.failures.disks")
    folder = Path(tempfile.mkdtemp(prefix="amqbroker-disks-"))
    started_at = time.monotonic()
    results = Matrix(folder, options).run()
    print_summary(results, time.monotonic() - started_at)
    has_failed = any(each.problems for each in results)
    if has_failed or options.keep:
        print(f"The logs are in {folder}. To repeat a case, pass --all and its five words.")
    else:
        shutil.rmtree(folder, ignore_errors=True)
    return 1 if has_failed else 0


if __name__ == "__main__":
    sys.exit(main())
