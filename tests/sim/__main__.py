"""Simulated clusters in which everything fails: python -m tests.sim --seeds 3000

    members       definitions, the controller and the register (members.py)
    messages      whole nodes, with clients of mirrored queues (messages.py)
    handovers     the same, while nothing fails and leaders change
    broken-links  the same, while only links between nodes break (broken_links.py)
    mixed         the same, with several of the parts in mixed.py; each of these is also a kind of
                  its own
    features      queues with random options, under overlapping failures (features/). The kinds
                  second-failures, stalls, isolations and absences have one type of failure each

Each seed is a run that is always the same. A broken promise is printed with its seed, and the exit
code is 1. With --minutes both go on for so long. With --break a rule is broken on purpose, and must
be found. With --hashes each run prints a hash of all that its nodes say to each other and write to
their disks: a change of the code alone leaves it as it is."""

import argparse
import sys
import time
import traceback
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import count

from tests.sim import breaks, broken_links, hashes, members, messages, mixed, returning_clients
from tests.sim.features import runs

RUNS = {
    "members": members.play,
    "messages": messages.play,
    "handovers": messages.hand_over,
    "broken-links": broken_links.play,
    "one-by-one": returning_clients.one_by_one,
}
RUNS |= {name: partial(mixed.play, name) for name in (*mixed.PARTS, "mixed")}
RUNS |= {name: partial(runs.play, name) for name in runs.KINDS}


def attempt(task):
    """What one run promised, or the promise that it broke."""
    kind, seed = task
    try:
        return kind, seed, RUNS[kind](seed), ""
    except AssertionError as error:
        return kind, seed, 0, str(error) or "a check failed"
    except Exception:
        # A broker that crashes keeps no promise, either; the other runs go on.
        return kind, seed, 0, traceback.format_exc()


def attempt_hashed(task):
    """The same, with the run's hash in the place of a problem."""
    with hashes.listening() as heard:
        kind, seed, promises, _ = attempt(task)
    return kind, seed, promises, heard.hexdigest()


def tasks(options):
    """Which runs there are, one of each kind in turn."""
    end = time.monotonic() + options.minutes * 60
    seeds = (
        count(options.first)
        if options.minutes
        else range(options.first, options.first + options.seeds)
    )
    for seed in seeds:
        if options.minutes and time.monotonic() > end:
            return
        for kind in options.protocol:
            yield kind, seed


def explore(options):
    started, broken = time.monotonic(), 0
    play = attempt_hashed if options.hashes else attempt
    done, promised = dict.fromkeys(options.protocol, 0), dict.fromkeys(options.protocol, 0)
    with ProcessPoolExecutor(options.jobs) as pool:
        todo, under_way = tasks(options), []
        while True:
            while len(under_way) < 4 * options.jobs and (task := next(todo, None)) is not None:
                under_way.append(pool.submit(play, task))
            if not under_way:
                break
            kind, seed, promises, problem = under_way.pop(0).result()
            done[kind] += 1
            promised[kind] += promises
            if problem:
                broken += not options.hashes
                print(f"{kind}, seed {seed}: {problem}", flush=True)
    for kind in options.protocol:
        what = "answered changes" if kind == "members" else "confirmed messages"
        print(f"{kind}: {done[kind]} runs, {promised[kind]} {what}")
    print(f"{time.monotonic() - started:.0f} s, {broken} broken promises")
    return broken > 0


def search(name, first):
    """Print the first run that a broken rule alone makes wrong."""
    seed, problem = breaks.find(name, count(first))
    print(f"{name}: found with seed {seed}: {problem}", flush=True)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.sim")
    parser.add_argument("protocol", nargs="*", default=list(RUNS), help="as above (all)")
    parser.add_argument("--seeds", type=int, default=300, help="how many runs of each")
    parser.add_argument("--minutes", type=float, default=0, help="go on for so long instead")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--jobs", type=int, default=2, help="how many at a time")
    parser.add_argument("--break", dest="broken", choices=[*breaks.BREAKS, "all"])
    parser.add_argument("--hashes", action="store_true", help="print a hash of each run")
    options = parser.parse_args()
    if options.broken:
        for name in breaks.BREAKS if options.broken == "all" else [options.broken]:
            search(name, options.first)
        return False
    return explore(options)


if __name__ == "__main__":
    sys.exit(main())
