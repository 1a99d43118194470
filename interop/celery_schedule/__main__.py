"""Print the outcomes of each case, without and with `schedule-header`."""

import argparse
import sys

from interop import broker, checklist
from interop.celery_schedule.comparison import compare

if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m interop.celery_schedule", description=__doc__)
    parser.add_argument(
        "--uri", help="ignored; `python -m interop.clients` passes it to every client"
    )
    parser.add_argument("--prefix", help="ignored, like --uri")
    parser.add_argument("--broker", default=broker.DEFAULT_COMMAND, help="default: %(default)s")
    command = parser.parse_args().broker
    sys.exit(not checklist.run({"same_outcomes": lambda: compare(command)}, check_s=None))
