"""Overlapping faults: one at a time in each site, and one at a time between the sites."""

import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from itertools import cycle
from typing import Final

from interop.failures.sites.routes import Site

# The shorter faults only delay traffic. The longer ones break connections and cause failovers.
DEAD_S: Final = (0.0, 0.5, 1.0)
FROZEN_S: Final = (1.0, 2.7, 4.0)
CUT_S: Final = (1.0, 2.7, 4.0)
# The time in which links can reconnect and move messages before the next fault of the same series.
PAUSE_S: Final = 1.0

# Entering a fault breaks something and returns a description. Leaving it repairs the damage.
Fault = Callable[[random.Random], AbstractContextManager[str]]
# The name of a kind of fault, the fault, and its possible durations.
Kind = tuple[str, Fault, Sequence[float]]


@contextmanager
def _kill(site: Site, chosen: random.Random) -> Iterator[str]:
    node = chosen.choice(list(site.brokers))
    site.brokers[node].check()
    site.brokers[node].kill()
    yield f"{site}.{node}"
    site.brokers[node].start()
    site.wait_ready(node)
    site.wait_whole()


@contextmanager
def _freeze(site: Site, chosen: random.Random) -> Iterator[str]:
    node = chosen.choice(list(site.brokers))
    site.brokers[node].send_signal(signal.SIGSTOP)
    yield f"{site}.{node}"
    site.brokers[node].send_signal(signal.SIGCONT)
    site.wait_whole()


@contextmanager
def _isolate(site: Site, chosen: random.Random) -> Iterator[str]:
    """Cut a node off from its own cluster. It can still reach the other site."""
    node = chosen.choice(list(site.brokers))
    others = [host for host in (*site.brokers, *site.keepers) if host != node]
    site.network.cut(node, *others)
    yield f"{site}.{node}"
    site.network.join(node, *others)
    site.wait_whole()


@contextmanager
def _cut_links(sites: Sequence[Site], chosen: random.Random) -> Iterator[str]:
    """Cut some or all nodes of one site off from the other site."""
    site, other = chosen.sample(sites, 2)
    nodes = chosen.sample(list(site.brokers), chosen.randint(1, len(site.brokers)))
    for node in nodes:
        site.network.cut(node, *other.brokers)
    yield f"{site}.{','.join(sorted(nodes))} from {other}"
    for node in nodes:
        site.network.join(node, *other.brokers)


class Faults:
    """The faults of one run. The seed determines each series, but not how the series overlap."""

    def __init__(self, sites: Sequence[Site], count: int, seed: int) -> None:
        self.counts: Counter[str] = Counter()
        self._sites = sites
        self._remaining = count
        self._seed = seed
        self._lock = threading.Lock()

    def inject_all(self) -> None:
        """Inject and repair all faults. Raise `FailedError` if a cluster does not recover."""
        can_cut = self._sites[0].network.can_cut
        series: list[list[Kind]] = []
        for site in self._sites:
            kill: Kind = ("kill -9", partial(_kill, site), DEAD_S)
            kinds = [kill, ("freeze", partial(_freeze, site), FROZEN_S), kill]
            if can_cut:
                kinds.append(("isolate", partial(_isolate, site), CUT_S))
            # The sites start with different kinds, so that a short run has them all.
            series.append(kinds[::-1] if series else kinds)
        if can_cut:
            series.append([("cut links", partial(_cut_links, self._sites), CUT_S)])
        with ThreadPoolExecutor(len(series)) as pool:
            list(pool.map(self._inject_series, range(len(series)), series))

    def _inject_series(self, number: int, kinds: list[Kind]) -> None:
        chosen = random.Random(f"{self._seed} {number}")
        try:
            for name, fault, durations in cycle(kinds):
                with self._lock:
                    if self._remaining <= 0:
                        return
                    self._remaining -= 1
                    self.counts[name] += 1
                    position = self.counts.total()
                seconds = chosen.choice(durations)
                with fault(chosen) as target:
                    line = (
                        f"{time.strftime('%H:%M:%S')} {position:3} {name} {target}: {seconds} s\n"
                    )
                    print(line, end="", flush=True)
                    time.sleep(seconds)
                time.sleep(PAUSE_S)
        finally:
            # An error in one series ends the others.
            self._remaining = 0
