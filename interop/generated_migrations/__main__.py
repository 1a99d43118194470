"""Migrate generated estates from a real RabbitMQ and back, under traffic.

Every consumer must get the same messages as in an undisturbed RabbitMQ. If the command refuses to
migrate under live traffic, the run follows the steps for stopped clients instead.
"""

import argparse
import signal
import sys
import traceback
from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from pprint import pp
from typing import Final

from interop.generated_migrations.balancer import balanced
from interop.generated_migrations.deployment import Deployment, add_user
from interop.generated_migrations.generator import generate
from interop.generated_migrations.model import Estate
from interop.generated_migrations.trial import Trial
from interop.links import servers
from interop.rabbitmq_comparison.brokers import Node
from tests.support.polling import FailedError

_PLUGINS: Final = ("rabbitmq_consistent_hash_exchange", "rabbitmq_sharding")
_NO_STATISTICS: Final = "management_agent.disable_metrics_collector = true\n"
_FAILED: Final = "FAILED"


@contextmanager
def rabbitmq(
    prefix: Path | None, name: str, has_statistics: bool
) -> Iterator[servers.Server[Node]]:
    settings = f"cluster_name = {name}\n{'' if has_statistics else _NO_STATISTICS}"
    with servers.rabbitmq(prefix, _PLUGINS, settings) as server:
        add_user(server)
        yield server


@contextmanager
def cluster(prefix: Path | None, size: int, has_statistics: bool) -> Iterator[servers.Server[Node]]:
    """Run an unnamed cluster behind one address."""
    settings = "" if has_statistics else _NO_STATISTICS
    with (
        servers.rabbitmq_cluster(size, prefix, _PLUGINS, settings) as nodes,
        balanced(nodes) as server,
    ):
        add_user(server)
        yield server


def try_estate(estate: Estate, home: servers.Server[Node], other: servers.Server[Node]) -> str:
    """Print and return the outcome. `other` holds the remote site and the control deployment."""
    moved = Deployment(estate, "moved", home, other)
    control = Deployment(estate, "control", other, other)
    with ExitStack() as stack:
        trial = Trial(moved, control, stack)
        try:
            ours = stack.enter_context(servers.amqbroker("target"))
            for each in (moved, control):
                stack.callback(each.delete)
                each.declare()
            trial.run(ours)
        except Exception as error:
            # Any failure belongs in the report of this seed, and must not end the other seeds.
            reason = str(error) if isinstance(error, FailedError) else traceback.format_exc()
            outcome, details = _FAILED, "\n    ".join([reason, *trial.transcript()])
        else:
            stopped = " and the ".join(trial.offline)
            outcome = f"with clients stopped for the {stopped}" if stopped else "live"
            details = f"{len(estate.links)} links, {trial.duplicates()} duplicates"
            details += ", after naming the cluster" if trial.has_named_cluster else ""
        print(f"seed {estate.seed}: {outcome}: {details}", flush=True)
    return outcome


def try_estates(
    estates: list[Estate], prefix: Path | None, parallel: int, nodes: int
) -> Counter[str]:
    """Count the outcomes. Each thread has two RabbitMQs, which it uses for one estate at a time.

    Estates cannot share a broker: when an upstream set is created or deleted, RabbitMQ restarts the
    federation links of all virtual hosts, which loses and repeats messages.
    """
    waiting: dict[bool, deque[Estate]] = defaultdict(deque)
    for estate in estates:
        waiting[estate.has_statistics].append(estate)
    outcomes: list[str] = []

    def work(has_statistics: bool) -> None:
        with (
            cluster(prefix, nodes, has_statistics)
            if nodes > 1
            else rabbitmq(prefix, "home", has_statistics) as home,
            rabbitmq(prefix, "other", False) as other,
        ):
            while True:
                try:
                    estate = waiting[has_statistics].popleft()
                except IndexError:
                    return
                outcomes.append(try_estate(estate, home, other))
                if nodes > 1:
                    home.api.ask("DELETE", "global-parameters/cluster_name")

    with ThreadPoolExecutor(parallel + len(waiting)) as pool:
        shares = {
            key: len(group) * min(1, parallel / len(estates)) for key, group in waiting.items()
        }
        jobs = [pool.submit(work, key) for key in shares for _ in range(round(shares[key]) or 1)]
        try:
            for job in jobs:
                job.result()
        finally:
            # After Ctrl-C, the threads finish only their current estates.
            waiting.clear()
    return Counter(outcomes)


def seed_range(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=seed_range, nargs="+", help="such as 7 or 1-50")
    parser.add_argument("--rabbitmq", type=Path, help="a conda environment that contains RabbitMQ")
    parser.add_argument("--parallel", type=int, default=3, help="default: %(default)s estates")
    parser.add_argument("--nodes", type=int, default=1, help="the size of the migrated cluster")
    parser.add_argument("--show", action="store_true", help="only print the estates")
    options = parser.parse_args()
    generated = [generate(seed) for seed in sorted(set().union(*options.seeds))]
    if options.show:
        pp(generated, width=160)
        return
    # A shell starts background jobs with SIGINT ignored, and the command would inherit that.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    outcomes = try_estates(generated, options.rabbitmq, options.parallel, options.nodes)
    print(", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common()))
    sys.exit(_FAILED in outcomes)


if __name__ == "__main__":
    main()
