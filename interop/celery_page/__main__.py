"""Run the checks of the Celery guide, which start their own brokers."""

import argparse
import os
import sys
import warnings
from contextlib import ExitStack
from pathlib import Path

from interop import checklist
from interop.catalog import load
from interop.celery_page.checks import Checks


def main() -> int:
    """Run the checks and return the exit code."""
    (client,) = (each for each in load() if each.folder == Path(__file__).resolve().parent)
    parser = argparse.ArgumentParser(prog="python -m interop.celery_page")
    parser.add_argument(
        "--uri", help="ignored; `python -m interop.clients` passes it to every client"
    )
    parser.add_argument("--prefix", help="ignored, like --uri")
    parser.add_argument("--only", nargs="+", choices=client.checks, metavar="CHECK")
    options = parser.parse_args()
    # This process imports several projects that define the same tasks.
    warnings.filterwarnings("ignore", "Task name .* is already registered")
    with ExitStack() as stack:
        checks = Checks(stack)
        passed = checklist.run(
            {name: getattr(checks, name) for name in options.only or client.checks},
            check_s=None,  # rpc:// results belong to the thread that sent the task
            total_s=client.timeout_s - 50,
        )
    return 0 if passed else 1


if __name__ == "__main__":
    code = main()
    sys.stdout.flush()
    os._exit(code)  # Celery's finalizers would try to reconnect to the stopped brokers.
