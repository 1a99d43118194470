"""Execute the commands of docs/PRODUCTION.md on test machines. Needs root and systemd-nspawn."""

import argparse
import time
from pathlib import Path

from interop.production import site, steps, unattended, unit
from tests.support.documents import ROOT

PARTS = ("unit", "unattended", "cluster", "growth", "previous", "latest")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m interop.production", description=__doc__)
    parser.add_argument("--wheel", type=Path, help="install this wheel instead of the checkout")
    parser.add_argument("--pause", type=float, default=30, help="the longest pause, in seconds")
    parser.add_argument(
        "--by-hand", type=float, metavar="MINUTES", help="only provide empty machines for this long"
    )
    parser.add_argument("--part", choices=PARTS, help="run only this part")
    parser.add_argument(
        "--template",
        type=Path,
        default=ROOT / "build" / "machine",
        help="keep the system disk here",
    )
    options = parser.parse_args()
    site.enter_namespaces()
    with steps.step("Install the software"):
        site.build(options.wheel, options.template)
    if options.by_hand:
        print("Enter the operator's machine, and run `machine boot mq1`. `kill 1` ends the run.")
        print(f"{site.entry_command()} bash", flush=True)
        time.sleep(60 * options.by_hand)
        return
    try:
        if options.part in (None, "unit"):
            unit.run()
        if options.part in (None, "unattended"):
            unattended.run(options.pause)
        if options.part in (None, "cluster"):
            steps.cluster(options.pause)
        if options.part in (None, "growth"):
            steps.growth()
        if options.part in (None, "previous"):
            steps.previous()
        if options.part in (None, "latest"):
            unattended.latest_release(options.pause)
    except Exception:
        for journal in site.MACHINES.glob("mq?/var/log/journal"):
            lines = site.shell(f"journalctl -D {journal} -n 30 -u 'amqbroker*' | cut -c-250")
            print(f"---- {journal}", lines, sep="\n")
        for log in site.HOME.glob("*/*.log"):
            lines = [line for line in log.read_text().splitlines() if not line.startswith("\t")]
            print(f"---- {log}", *(line[:250] for line in lines[-15:]), sep="\n", flush=True)
        raise


if __name__ == "__main__":
    main()
