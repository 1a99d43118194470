"""Runs the random operator for longer: python -m tests.operator --minutes 30 --first SEED."""

import argparse
import logging
import sys
import time
import traceback
from itertools import count

from tests.operator import aftermath
from tests.operator.run import Violation, run


def violations_of(seed, options):
    """Yield the violations of a run. A crash of the run is one, so that the search continues."""
    try:
        if options.aftermath:
            yield from aftermath.run(seed, options.steps)
        else:
            yield from run(seed, options.steps, options.cluster)
    except Exception as error:
        # Any failure is reported, and makes the exit code 1.
        traceback.print_exc()
        yield Violation(4, "the run", repr(error), -1, "")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=1, help="0 makes a single run")
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--steps", type=int, default=400, help="commands in each run")
    parser.add_argument("--cluster", action="store_true", help="use three nodes")
    parser.add_argument("--aftermath", action="store_true", help="come to rest after each change")
    parser.add_argument("--verbose", action="store_true", help="print each command")
    options = parser.parse_args()
    if options.verbose:
        logging.basicConfig(format="%(message)s")
        logging.getLogger("tests.operator").setLevel(logging.DEBUG)
    logging.getLogger("amqbroker").propagate = False
    end, seen = time.monotonic() + 60 * options.minutes, set()
    for seed in count(options.first):
        for each in violations_of(seed, options):
            # One example of each kind is enough.
            if (kind := (each.law, each.operation, each.text[:24])) not in seen:
                seen.add(kind)
                print(f"seed {seed}, {each}", flush=True)
        if time.monotonic() > end:
            break
    commands = (seed - options.first + 1) * options.steps
    print(f"{commands:,} commands, {len(seen)} kinds of violations")
    return bool(seen)


sys.exit(main())
