"""Run ordinary applications on two builds, and fail if the current one serves them worse."""

import argparse
import os
import shutil
import sys
import textwrap
import time
from collections import Counter
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory

from interop.previous_release.accepted import EXPECTED_FAILURES, INTENDED
from interop.previous_release.catalog import find_applications
from interop.previous_release.comparison import Verdict, judge, upgrade_notes
from interop.previous_release.container import command_prefix
from interop.previous_release.deployment import CLUSTER, LAYOUTS, NODE, prepare
from interop.previous_release.failovers import OverloadedError
from interop.previous_release.run import APPLICATIONS, observe
from tests.promises.releases import LATEST_RELEASE, RELEASE_COMMITS, ROOT, MissingHistory
from tests.support.ports import use_share

SIDES = ("previous", "current")


def release_name(version_or_commit):
    """Return the version of a release's commit, and any other argument unchanged."""
    versions = (
        name for name, each in RELEASE_COMMITS.items() if version_or_commit.startswith(each)
    )
    return next(versions, version_or_commit)


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m interop.previous_release", description=__doc__)
    build = {"metavar": "VERSION_OR_COMMIT", "type": release_name}
    parser.add_argument("--previous", default=LATEST_RELEASE, help="default: %(default)s", **build)
    parser.add_argument("--current", help="default: this checkout", **build)
    parser.add_argument(
        "--only", nargs="+", choices=APPLICATIONS, metavar="APP", help="any of: %(choices)s"
    )
    parser.add_argument("--layout", choices=LAYOUTS, help="default: node, then cluster")
    logs = ROOT / "build" / "previous-release"
    parser.add_argument("--logs", type=Path, default=logs, help="default: %(default)s")
    return parser.parse_args()


def observe_side(side, build, layout, names, logs):
    use_share(SIDES.index(side), len(SIDES))
    shutil.rmtree(logs / side, ignore_errors=True)
    return observe(build, layout, names, logs / side)


def observe_both(builds, layout, names, logs):
    """Run both builds at the same time, so that they share the machine's conditions."""
    # The pool terminates its processes, in which applications still run after a failure.
    with get_context("fork").Pool(len(SIDES)) as pool:
        runs = [
            pool.apply_async(observe_side, (side, build, layout, names, logs))
            for side, build in zip(SIDES, builds, strict=True)
        ]
        for run in runs:
            run.wait()
        return [run.get() for run in runs]


def report(previous, current, options):
    """Print the amounts and the observations that are wrong or differ, and return all verdicts."""
    notes = upgrade_notes((ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), options.previous)
    failures = EXPECTED_FAILURES
    if options.current:
        # Another commit need not have the defects of this checkout.
        failures = [each._replace(is_deterministic=False) for each in failures]
    verdicts = []
    for key in sorted(previous.keys() | current.keys()):
        pair = previous.get(key), current.get(key)
        verdict, reason = judge(key, *pair, failures, INTENDED, notes)
        verdicts.append(verdict)
        if verdict != Verdict.SAME or current[key].tolerance:
            print(f"{verdict.value}: {key}" + (f" ({reason})" if reason else ""))
            for side, each in zip(SIDES, pair, strict=True):
                value = "not observed" if each is None else textwrap.shorten(repr(each.value), 300)
                print(f"    {side + ':':9} {value}", flush=True)
    return verdicts


def main():
    options, started_at, verdicts = parse_arguments(), time.monotonic(), Counter()
    # Otherwise every start of a node would compile all modules again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    print(f"{options.current or 'this checkout'} beside {options.previous}; logs in {options.logs}")
    if not command_prefix():
        print("without the right to mount, the nodes see the memory of the whole machine")
    with TemporaryDirectory(prefix="amqbroker-ordinary-") as directory:
        try:
            builds = [prepare(getattr(options, side), Path(directory, side)) for side in SIDES]
        except MissingHistory as error:
            return str(error)
        for layout in [options.layout] if options.layout else [NODE, CLUSTER]:
            names = [name for name in find_applications(layout) if name in (options.only or [name])]
            if not names:
                continue
            logs = options.logs.absolute() / layout
            try:
                observations = observe_both(builds, layout, names, logs)
            except OverloadedError as error:
                print(f"the machine is overloaded, so the {layout} runs once more: {error}")
                observations = observe_both(builds, layout, names, logs)
            verdicts.update(report(*observations, options))
    print(", ".join(f"{verdicts[each]} {each.value}" for each in Verdict if verdicts[each]))
    print(f"{time.monotonic() - started_at:.0f} s, and {sum(os.times()[:4]):.0f} s of CPU time")
    return any(verdict.fails for verdict in verdicts)


if __name__ == "__main__":
    sys.exit(main())
