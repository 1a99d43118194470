"""Run a cluster under mixed load and faults: python -m interop.failures.soak --minutes 60

If a confirmed message is lost, or a node's memory, file descriptors or disk use do not level off,
the exit code is 1 and the logs of all processes are kept.
"""

import argparse
import logging
import random
import shutil
import sys
import tempfile
import time
import warnings
from collections import Counter
from pathlib import Path
from typing import Final

from interop.failures.faults import RESTART, Fault, Faults
from interop.failures.features import FEATURES
from interop.failures.load import QUIET_S, Load
from interop.failures.machines import wait_for
from interop.failures.movers import CeleryWorker
from interop.failures.network import BROKERS, Network, enter_own_namespaces
from interop.failures.promises import check_all_there
from interop.failures.soak import chart, growth
from interop.failures.soak.churn import Churn, DefinitionsChurn, TopologyChurn
from interop.failures.soak.cluster import SecureMachines
from interop.failures.soak.monitor import PERIOD_S, Monitor
from interop.failures.soak.priorities import Prioritised
from interop.failures.soak.routine import Routine
from interop.failures.soak.scheduled import Scheduled
from interop.failures.soak.throttled import Throttled
from interop.failures.soak.traffic import BoundedStream, Federated, Shovelled
from interop.failures.soak.unique import UniqueJobs
from tests.support.cluster.zookeeper import is_installed
from tests.support.polling import FailedError

# No fault restarts this node, because a restart would hide its leaks.
LONG_LIVED: Final = BROKERS[-1]
FAULT_PERIOD_MINUTES: Final = 3.0
PERCENTILES: Final = {"median": 0.5, "p99": 0.99, "p99.9": 0.999, "longest": 1.0}


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m interop.failures.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="duration (%(default)s)")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="random seed")
    parser.add_argument(
        "--chart", type=Path, default=Path("build/soak.svg"), help="SVG or PNG file (%(default)s)"
    )
    parser.add_argument(
        "--load", type=float, default=1, help="factor for the clients' rates (%(default)s)"
    )
    parser.add_argument("--keep", action="store_true", help="keep the logs even if the run passes")
    options = parser.parse_args()
    if not options.minutes >= 1:
        parser.error("--minutes must be at least 1")
    if not 0.1 <= options.load <= 1:
        parser.error("--load must be between 0.1 and 1")
    return options


class SoakLoad(Load):
    """The clients of the fault runs, with links, churn, and a stream that has a size limit."""

    features = (
        *FEATURES,
        Throttled,
        Prioritised,
        UniqueJobs,
        Scheduled,
        BoundedStream,
        Shovelled,
        Federated,
        TopologyChurn,
        DefinitionsChurn,
    )
    confirms_tasks = True
    # The workers hold these tasks until they are due, so each deployment returns some.
    task_countdowns_s = (None, None, None, 5.0)

    def settle(self) -> int:
        sent = set(self.sender.sent)
        count = super().settle()
        try:
            wait_for(lambda: sent <= self._tasks_done(), "all tasks are done", QUIET_S)
        except FailedError:
            check_all_there(self.record, "celery", sent, self._tasks_done())
        return count

    def _tasks_done(self) -> set[int]:
        return set().union(*(each.worker.done() for each in self.workers()))

    def workers(self) -> list[CeleryWorker]:
        return [mover for mover in self.movers if isinstance(mover, CeleryWorker)]


class Run:
    """One soak test and its figures."""

    def __init__(self, folder: Path, options: argparse.Namespace) -> None:
        self.machines = SecureMachines(folder, Network())
        self.load = SoakLoad(self.machines, options.seed, options.load)
        self.record = self.load.record
        self.monitor = Monitor(self.machines, self.record)
        self.fault_times_s: list[float] = []
        self._faults = Faults(self.machines, random.Random(options.seed), [])
        self._routine = Routine(self.machines, random.Random(options.seed))
        self._event_counts: Counter[str] = Counter()
        self._duration_s = 60 * options.minutes

    def play(self) -> None:
        """Divide the time into periods with a fault and routine events, and account for all
        messages after each period. Raises FailedError.
        """
        self.machines.start()
        self.load.start()
        self.monitor.start()
        count = max(2, round(self._duration_s / 60 / FAULT_PERIOD_MINUTES))
        for period in range(count):
            self._run_until((period + 0.25) * self._duration_s / count)
            fault = self._inject_fault()
            self._run_until((period + 0.5) * self._duration_s / count)
            events = self._routine.events(period, self.load.workers())
            for event in events:
                self._carry_out_routine(event)
            self._run_until((period + 1) * self._duration_s / count)
            self.load.settle()
            for problem in self.machines.unbalanced():
                self.record.wrong(problem)
            story = "; ".join(f"{each.kind} {each.what}" for each in (fault, *events))
            print(
                f"{self.monitor.elapsed_s() / 60:5.1f} min  {story}; "
                f"{self.record.confirmed:,} confirmed, {len(self.record.problems)} problems",
                flush=True,
            )
        self._check_monitoring()

    def _run_until(self, elapsed_s: float) -> None:
        """Let the clients, which have their own threads, run until this point of the schedule."""
        time.sleep(max(0.0, elapsed_s - self.monitor.elapsed_s()))

    def _inject_fault(self) -> Fault:
        fault = self._faults.next()
        while fault.kind == RESTART or (fault.kills and LONG_LIVED in fault.hit):
            fault = self._faults.next()
        self.fault_times_s.append(self.monitor.elapsed_s())
        self._carry_out(fault)
        return fault

    def _carry_out_routine(self, event: Fault) -> None:
        refused_before = self.record.refused
        self._carry_out(event)
        self._event_counts[event.kind] += 1
        if refused := self.record.refused - refused_before:
            self.record.wrong(f"{event.kind} {event.what}: {refused} publishes were nacked")

    def _carry_out(self, fault: Fault) -> None:
        self.record.fault = fault.kind
        self.record.disturbed.append(fault.disturbed)
        fault.carry_out()
        self.machines.wait_whole()
        self.load.wait_well(self.load.now())
        self.record.fault = ""

    def _check_monitoring(self) -> None:
        for name, samples in self.monitor.usage.items():
            if self.monitor.scrapes[name] < len(samples) // 4:
                self.record.wrong(f"node {name}: most scrapes failed")
            for problem in growth.unbounded_growth(samples):
                self.record.wrong(f"node {name}: {problem}")

    def report(self) -> None:
        """Print the totals, the latency and the resources."""
        record, movers = self.record, self.load.movers
        streamed = sum(each.confirmed_count for each in movers if isinstance(each, BoundedStream))
        linked = sum(each.number for each in movers if isinstance(each, Shovelled | Federated))
        print(
            f"\nconfirmed: {record.confirmed:,} in queues, {streamed:,} in a stream, {linked:,} "
            f"for links, {len(self.load.sender.sent):,} Celery tasks; {record.refused:,} refused\n"
            f"{sum(each.number for each in movers if isinstance(each, Churn)):,} rounds of churn, "
            f"{sum(self.monitor.scrapes.values()):,} scrapes, {len(self.fault_times_s)} faults"
        )
        counts = [f"{count} {kind}s" for kind, count in self._event_counts.items()]
        print(*counts, f"{self._routine.demotions} demotions", sep=", ")
        scheduled = next(each for each in movers if isinstance(each, Scheduled))
        lateness_s = list(scheduled.lateness_s.values())
        print(
            f"scheduled tasks: {len(lateness_s):,} delivered, "
            f"{sum(each < 0 for each in lateness_s)} early; lateness {_percentiles(lateness_s)}"
        )
        for title, has_fault in (("between events", False), ("during faults and events", True)):
            periods = [each for each in self.monitor.latencies if each.has_fault == has_fault]
            seconds = [value for period in periods for value in period.seconds]
            print(f"confirm latency {title} {_percentiles(seconds)}")
        print("\nmedians of the four quarters of the run")
        for resource in growth.RESOURCES:
            for name, samples in self.monitor.usage.items():
                medians = growth.quarter_medians(resource, samples)
                print(f"{resource.title:<18}{name}", *(f"{median:8.1f}" for median in medians))
        # The clients send as fast as the machine allows, and more traffic needs more memory.
        rates = [len(period.seconds) / PERIOD_S for period in self.monitor.latencies]
        print(f"{'confirms/s':<19}", *(f"{median:8.1f}" for median in growth.quarters(rates)))
        print("\nmemory (MiB) in the four quarters of each node's longest process")
        for name, samples in self.monitor.usage.items():
            if longest := growth.longest_process(samples):
                title = f"{(longest[-1].at_s - longest[0].at_s) / 60:.0f} minutes"
                medians = growth.quarter_medians(growth.MEMORY, longest)
                print(f"{title:<18}{name}", *(f"{median:8.1f}" for median in medians))


def _percentiles(seconds: list[float]) -> str:
    figures = [
        f"{name} {1000 * chart.percentile(seconds, fraction):.1f}"
        for name, fraction in PERCENTILES.items()
    ]
    return f"(ms): {', '.join(figures)}"


def main() -> int:
    options = read_options()
    # The client libraries log every lost connection.
    logging.disable(logging.CRITICAL)
    warnings.filterwarnings("ignore", "coroutine 'Connection.close' was never awaited")
    if not is_installed():
        print("ZooKeeper is not installed: apt-get install zookeeper")
        return 1
    enter_own_namespaces("interop.failures.soak")
    print(f"seed {options.seed}", flush=True)
    folder = Path(tempfile.mkdtemp(prefix="amqbroker-soak-"))
    run = Run(folder, options)
    try:
        run.play()
    except FailedError as error:
        run.record.wrong(str(error))
        run.machines.show_stacks()
    except KeyboardInterrupt:
        run.record.wrong("interrupted")
    finally:
        run.monitor.stop()
        run.load.end()
        run.machines.end()
    if run.monitor.latencies:
        run.report()
        chart.draw(run.monitor, run.fault_times_s, options.chart)
        print(f"The chart is {options.chart}")
    for problem in run.record.problems[:50]:
        print(f"WRONG: {problem}")
    if run.record.problems or options.keep:
        print(f"The logs are in {folder}. Repeat the run with --seed {options.seed}")
    else:
        shutil.rmtree(folder, ignore_errors=True)
    return 1 if run.record.problems else 0


if __name__ == "__main__":
    sys.exit(main())
