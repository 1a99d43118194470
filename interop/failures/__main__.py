"""Repeatedly inject faults into a real cluster: python -m interop.failures --faults 20

Prints the longest client pause for each kind of fault. If a guarantee was violated, the exit code
is 1 and the logs of all processes are kept at the path shown on the last line.
"""

import argparse
import logging
import random
import shutil
import statistics
import sys
import tempfile
import time
import warnings
from collections import Counter, defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from pika.exceptions import AMQPError

from interop.failures.faults import Fault, Faults
from interop.failures.load import Load
from interop.failures.machines import Machines
from interop.failures.network import Network, enter_own_namespaces
from interop.failures.short_faults import ShortFaults
from interop.failures.upgrade import rolling_restart
from tests.support.cluster.zookeeper import is_installed
from tests.support.polling import FailedError

# How long clients of surviving nodes may wait, and how much longer after a cut.
PAUSE_S: Final = 5.0
CUT_S: Final = 1.0
SETTLE_EVERY: Final = 10


def read_options() -> argparse.Namespace:
    """Those of the command line."""
    parser = argparse.ArgumentParser(prog="python -m interop.failures", description=__doc__)
    parser.add_argument("--faults", type=int, default=20, help="number of faults (%(default)s)")
    parser.add_argument("--seed", type=int, default=None, help="random seed, to reproduce a run")
    parser.add_argument(
        "--only", nargs="+", default=[], metavar="KIND", help="inject only these kinds of fault"
    )
    parser.add_argument(
        "--pause", type=float, default=PAUSE_S, help="seconds that a client may wait (%(default)s)"
    )
    parser.add_argument(
        "--upgrade-from",
        metavar="PYTHON",
        help="start with the release installed for this interpreter, upgrade the brokers before "
        "the faults, and roll them back afterwards",
    )
    parser.add_argument("--keep", action="store_true", help="keep the logs even if the run passes")
    return parser.parse_args()


class Run:
    """One run, and its figures."""

    def __init__(self, machines: Machines, options: argparse.Namespace) -> None:
        self.machines = machines
        self.load = Load(machines, options.seed)
        self.faults = Faults(machines, random.Random(options.seed), options.only)
        self.count = options.faults
        self.old_python = options.upgrade_from
        self.has_short_faults = machines.network.can_cut and not (options.only or self.old_python)
        self.pause_s = options.pause
        self.pauses: dict[str, list[float]] = defaultdict(list)
        self.started_at = time.monotonic()

    def go(self) -> None:
        """All faults. Raises FailedError."""
        upgrade, rollback = [], []
        if self.old_python is not None:
            for broker in self.machines.brokers.values():
                broker.use_python(self.old_python)
            upgrade = rolling_restart(self.machines, "upgrade", sys.executable)
            rollback = rolling_restart(self.machines, "roll back", self.old_python)
        self.machines.start()
        if self.has_short_faults:
            ShortFaults(self.machines, self.load.record, self.say).play()
        self.load.start()
        self.say("three brokers, three ZooKeeper servers, and their clients are ready")
        self.play(upgrade)
        self.play(self.faults.next() for _ in range(self.count))
        self.play(rollback)

    def play(self, faults: Iterable[Fault]) -> None:
        """Inject faults, and account for all messages regularly and after the last fault."""
        number = 0
        for number, fault in enumerate(faults, 1):
            self.one(number, fault)
            if number % SETTLE_EVERY == 0:
                self.settle()
        if number % SETTLE_EVERY:
            self.settle()

    def settle(self) -> None:
        known = len(self.load.record.problems)
        self.say(f"quiet: {self.load.settle()} messages were kept")
        self.say_problems_after(known)

    def say_problems_after(self, known_count: int) -> None:
        for problem in self.load.record.problems[known_count:][:5]:
            self.say(f"    WRONG {problem}")

    def one(self, number: int, fault: Fault) -> None:
        """One fault, until all is well again."""
        self.load.begin_fault()
        started_at = time.monotonic()
        known = len(self.load.record.problems)
        refused, again = self.load.record.refused, self.load.record.came_back
        self.load.record.fault = fault.kind
        self.load.record.disturbed.append(fault.disturbed)
        try:
            fault.carry_out()
            mended_at = time.monotonic()
            self.machines.wait_whole()
            self.load.wait_well(self.load.now())
        except FailedError as error:
            raise FailedError(f"{fault.kind} {fault.what}: {error}") from None
        except AMQPError as error:
            raise FailedError(f"{fault.kind} {fault.what}: {error!r}") from None
        finally:
            pause, who = self.load.longest_pause(fault)
            self.pauses[fault.kind].append(pause)
            if pause > self.pause_s + (CUT_S if fault.kind.startswith("cut") else 0.0):
                self.load.record.wrong(f"{fault.kind} {fault.what}: {who} waited {pause:.1f} s")
        whole_s = time.monotonic() - mended_at
        lasted_s = mended_at - started_at
        for problem in self.machines.unbalanced():
            self.load.record.wrong(problem)
        self.say(
            f"{number:3} {fault.kind} {fault.what}: {lasted_s:.1f} s, whole {whole_s:.1f} s later; "
            f"longest pause {pause:.2f} s ({who}); refused {self.load.record.refused - refused}, "
            f"again {self.load.record.came_back - again}"
        )
        self.say_problems_after(known)

    def say(self, text: str) -> None:
        """With the time."""
        print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)

    def report(self) -> None:
        """The table, and all that is wrong."""
        record = self.load.record
        print(f"\n{'longest pause of a client':<28}{'faults':>8}{'median':>10}{'worst':>10}")
        for kind, pauses in sorted(self.pauses.items()):
            median, worst = statistics.median(pauses), max(pauses)
            print(f"{kind:<28}{len(pauses):>8}{median:>8.2f} s{worst:>8.2f} s")
        print(
            f"\n{record.confirmed:,} confirmed, {record.refused:,} refused of which "
            f"{record.came_though_refused:,} came, {record.delivered:,} delivered, "
            f"{record.came_back:,} again after their acks; "
            f"{time.monotonic() - self.started_at:.0f} s"
        )
        for refusal, count in Counter(record.refusals).most_common(20):
            print(f"refused {count:>5} {refusal}")
        for problem in record.problems[:50]:
            print(f"WRONG: {problem}")
        if len(record.problems) > 50:
            print(f"and {len(record.problems) - 50} more")


def main() -> int:
    """The exit code."""
    options = read_options()
    # Clients of a dead broker say so, again and again.
    logging.disable(logging.CRITICAL)
    # Of connections that aio-pika gave up while it made them.
    warnings.filterwarnings("ignore", "coroutine 'Connection.close' was never awaited")
    if options.seed is None:
        options.seed = random.SystemRandom().randrange(1_000_000)
        sys.argv += ["--seed", str(options.seed)]
    if not is_installed():
        print("ZooKeeper is not installed: apt-get install zookeeper")
        return 1
    enter_own_namespaces("interop.failures")
    print(f"seed {options.seed}", flush=True)
    folder = Path(tempfile.mkdtemp(prefix="amqbroker-failures-"))
    network = Network()
    network.use_host_names()
    machines = Machines(folder, network)
    run = Run(machines, options)
    try:
        run.go()
    except FailedError as error:
        run.load.record.wrong(str(error))
        machines.show_stacks()
    except KeyboardInterrupt:
        print("interrupted")
    finally:
        run.load.end()
        machines.end()
    run.report()
    if run.load.record.problems or options.keep:
        print(f"The logs are in {folder}. Play it again with --seed {options.seed}")
    else:
        shutil.rmtree(folder, ignore_errors=True)
    return 1 if run.load.record.problems else 0


if __name__ == "__main__":
    sys.exit(main())
