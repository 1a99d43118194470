"""Inject faults into two linked clusters: python -m interop.failures.sites --faults 20

Prints the lost, duplicated and overtaken messages of each link. If a message is lost or overtaken,
or arrives twice despite link ids, the exit code is 1 and the logs of all processes are kept.
"""

import argparse
import asyncio
import logging
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Final

from interop.failures.clients import PikaPublisher
from interop.failures.machines import wait_for
from interop.failures.network import Network, enter_own_namespaces
from interop.failures.record import SHOWN, Key, Record
from interop.failures.sites.faults import Faults
from interop.failures.sites.routes import ENTRY, SITES, Route, Site, create_routes
from tests.support.cluster.zookeeper import is_installed
from tests.support.polling import FailedError

PUBLISHERS_PER_NODE: Final = 2
# The time for which clients publish before the first fault and after the last one.
CALM_S: Final = 1.0
# The time and the node of each publish, which lead from a problem to its fault.
PUBLISHED_AT: Final[dict[bytes, str]] = {}


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m interop.failures.sites", description=__doc__)
    parser.add_argument("--faults", type=int, default=20, help="number of faults (%(default)s)")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="random seed")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if the run passes")
    return parser.parse_args()


def body_of(key: Key) -> bytes:
    """Return a short body, because the destinations keep all messages until the end."""
    return b"%d %d" % key


def overtaken(bodies: list[bytes]) -> set[bytes]:
    """Return the messages that arrived after a later one from the same publisher."""
    latest: dict[int, int] = {}
    late = set()
    for body in bodies:
        publisher, number = map(int, body.split())
        if number < latest.get(publisher, 0):
            late.add(body)
        latest[publisher] = max(number, latest.get(publisher, 0))
    return late


class RoutePublisher(PikaPublisher):
    """A publisher to all routes that start in its site."""

    exchange = ENTRY

    def next_message(self) -> tuple[Key, str, bytes]:
        key, route, _ = super().next_message()
        PUBLISHED_AT[body_of(key)] = f"{time.strftime('%H:%M:%S')} on {self.pulse.node}"
        return key, route, body_of(key)


class Run:
    """The sites, routes and results of one run."""

    def __init__(self, folder: Path, options: argparse.Namespace) -> None:
        network = Network([node for nodes in SITES.values() for node in nodes], list(SITES))
        self.sites = [Site(folder, network, name) for name in SITES]
        self.faults = Faults(self.sites, options.faults, options.seed)
        self.record = Record()
        self.routes: list[Route] = []

    def play(self) -> None:
        """Inject all faults under load, and check the destinations."""
        for site in self.sites:
            site.start()
        self.routes = create_routes(*self.sites)
        self._wait_for_links()
        print(f"two clusters of three nodes and {len(self.routes)} links are ready", flush=True)
        asyncio.run(self._publish_during_faults())
        try:
            self._wait_for_links()
            wait_for(lambda: not self._backlogs(), "the links have moved all messages")
        except FailedError as error:
            self.record.wrong(f"{error}: {self._link_states()}, backlogs {self._backlogs()}")
        print(f"\n{'link':<28}{'confirmed':>12}{'lost':>12}{'duplicated':>12}{'overtaken':>12}")
        for route in self.routes:
            self._check(route)

    async def _publish_during_faults(self) -> None:
        publishers: list[RoutePublisher] = []
        for site in self.sites:
            names = [route.name for route in self.routes if route.source is site]
            for node in [*site.brokers] * PUBLISHERS_PER_NODE:
                url = site.url(node)
                publishers.append(RoutePublisher(self.record, node, url, names, len(publishers)))
        tasks = [asyncio.create_task(publisher.run()) for publisher in publishers]
        await asyncio.sleep(CALM_S)
        await asyncio.to_thread(self.faults.inject_all)
        await asyncio.sleep(CALM_S)
        for publisher in publishers:
            publisher.is_paused = True
        await asyncio.to_thread(
            wait_for, lambda: not any(each.pending for each in publishers), "all confirms arrive"
        )
        for task in tasks:
            task.cancel()

    def _link_states(self) -> list[str]:
        return [state for site in self.sites for state in site.link_states()]

    def _wait_for_links(self) -> None:
        expected = ["running"] * len(self.routes)
        wait_for(lambda: self._link_states() == expected, "each link runs exactly once")
        for site in self.sites:
            site.wait_whole()

    def _backlogs(self) -> dict[str, int | None]:
        """Return the lengths of the source queues that are not known to be empty."""
        lengths = {site: site.queue_lengths() for site in self.sites}
        found = {each.name: lengths[each.source].get(each.source_queue) for each in self.routes}
        return {name: length for name, length in found.items() if length != 0}

    def _check(self, route: Route) -> None:
        """Compare a destination with the record, and print the result."""
        name = route.name
        sent = {body_of(key): each for key, each in self.record.sent.items() if each.queue == name}
        confirmed = {body for body, each in sent.items() if each.confirmed}
        copies = route.destination.read(name)
        arrived = Counter(body for body, _ in copies)
        lost = confirmed - arrived.keys()
        duplicated = {body for body, count in arrived.items() if count > 1}
        late = overtaken([body for body in arrived if body in confirmed])
        counts = "".join(f"{len(each):>12,}" for each in (confirmed, lost, duplicated, late))
        print(f"{name:<28}{counts}")
        same_id = {body for (body, _), count in Counter(copies).items() if count > 1}
        problems = {
            "confirmed and lost": lost,
            "accepted twice with one link id": same_id if route.has_ids else set(),
            "sent twice with different link ids": duplicated - same_id if route.has_ids else set(),
            "overtaken": late,
            "never published": arrived.keys() - sent.keys(),
        }
        for problem, bodies in problems.items():
            if bodies:
                shown = [(body, PUBLISHED_AT.get(body)) for body in sorted(bodies)[:SHOWN]]
                self.record.wrong(f"{name}: {problem}: {shown} of {len(bodies)}")
        if not confirmed:
            self.record.wrong(f"{name}: no message was confirmed")


def main() -> int:
    options = read_options()
    # pika logs every failed attempt to reach a dead broker.
    logging.disable(logging.CRITICAL)
    if not is_installed():
        print("ZooKeeper is not installed: apt-get install zookeeper")
        return 1
    enter_own_namespaces("interop.failures.sites")
    print(f"seed {options.seed}", flush=True)
    started_at = time.monotonic()
    folder = Path(tempfile.mkdtemp(prefix="amqbroker-sites-"))
    run = Run(folder, options)
    try:
        run.play()
    except FailedError as error:
        run.record.wrong(str(error))
        for site in run.sites:
            site.show_stacks()
    finally:
        for site in run.sites:
            site.end()
    faults = ", ".join(f"{count} {name}" for name, count in sorted(run.faults.counts.items()))
    print(f"\n{run.faults.counts.total()} faults ({faults}); {time.monotonic() - started_at:.0f} s")
    for problem in run.record.problems:
        print(f"WRONG: {problem}")
    if run.record.problems or options.keep:
        print(f"The logs are in {folder}")
    else:
        shutil.rmtree(folder, ignore_errors=True)
    return 1 if run.record.problems else 0


if __name__ == "__main__":
    sys.exit(main())
