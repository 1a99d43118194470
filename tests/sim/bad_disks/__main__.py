"""Play one run and print the logs of its nodes: python -m tests.sim.bad_disks lost-writes 7"""

import argparse
import sys

from tests.sim.bad_disks.runs import KINDS, Run


def print_line(time, source, text):
    """Print a log line, unless it only reports that a client connected or disconnected."""
    if not (text.startswith("connection") and ("opened" in text or "by the client" in text)):
        print(f"{time:.3f} {source:8} {text}")


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.sim.bad_disks")
    parser.add_argument("kind", choices=KINDS)
    parser.add_argument("seed", type=int)
    options = parser.parse_args()
    run = Run(options.kind, options.seed, print_line)
    try:
        run.play()
    except AssertionError as error:
        print(f"\n{error}")
        return 1
    print(f"\nAll promises hold, with {run.workload.count_confirmed()} confirmed messages.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
