"""Compare a node with its model in random runs: python -m tests.model --minutes 30 --first 1000

Each failing seed is printed with its finding, and the search continues. The exit code is 1 if any
seed failed. `--replay SEED` repeats one run, removes the steps that are not needed for the failure,
and prints the rest.
"""

import argparse
import sys
import time
from collections import Counter
from itertools import count

from tests.model.machine import play, shorten


def explore(first, runs, minutes, **options):
    """Play `runs` seeds, or for `minutes` if that is set. Return the number of findings."""
    started, played, steps, findings = time.monotonic(), 0, 0, 0
    early_ends = Counter()
    for seed in count(first) if minutes else range(first, first + runs):
        if minutes and time.monotonic() - started > minutes * 60:
            break
        outcome = play(seed, **options)
        played, steps = played + 1, steps + len(outcome.steps)
        if outcome.early_end:
            early_ends[outcome.early_end] += 1
        if outcome.finding:
            findings += 1
            print(f"seed {seed}: {outcome.finding}", flush=True)
    seeds, seconds = f"seeds {first} to {first + played - 1}", time.monotonic() - started
    print(f"{played} runs ({seeds}), {steps} steps, {seconds:.0f} s")
    passed = played - findings - early_ends.total()
    print(f"{passed} passed, {findings} findings, {early_ends.total()} ended early")
    for reason, number in early_ends.most_common():
        print(f"  {number} because {reason}")
    return findings


def replay(seed, *, shrinks, **options):
    """Print the trace of one run, shrunk if it fails. Return whether it fails."""
    outcome = play(seed, **options)
    print(shorten(seed, outcome, **options) if outcome.finding and shrinks else outcome)
    return bool(outcome.finding)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.model", description=__doc__)
    parser.add_argument("--runs", type=int, default=100, help="number of runs (100)")
    parser.add_argument("--minutes", type=float, default=0, help="run for this long instead")
    parser.add_argument("--first", type=int, default=0, help="the first seed (0)")
    parser.add_argument("--replay", type=int, metavar="SEED", help="print the trace of one run")
    parser.add_argument("--whole", action="store_true", help="do not shrink the replayed run")
    parser.add_argument("--cluster", action="store_true", help="run on three nodes")
    parser.add_argument(
        "--maintenance", action="store_true", help="like --cluster, with restarts and outages"
    )
    parser.add_argument("--quick", action="store_true", help="ask only for counts that changed")
    options = parser.parse_args()
    subject = {
        "cluster": options.cluster,
        "maintenance": options.maintenance,
        "quick": options.quick,
    }
    if options.replay is not None:
        return replay(options.replay, shrinks=not options.whole, **subject)
    return explore(options.first, options.runs, options.minutes, **subject) > 0


if __name__ == "__main__":
    sys.exit(main())
