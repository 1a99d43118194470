"""Run scenarios on RabbitMQ and amqbroker side by side, and print every difference.

DIFFERENCES.md lists the accepted differences. The run fails if it finds an unlisted
difference, or if a listed one no longer occurs. Retried scenarios are printed, and appended to the
file that the environment variable CI_RETRIED names.
"""

import argparse
import json
import os
import re
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from interop.rabbitmq_comparison import brokers, catalogue, compare, definitions, walks
from interop.rabbitmq_comparison.brokers import Broker
from interop.rabbitmq_comparison.running import running, version_of
from tests.support.polling import FailedError

DIFFERENCES: Final = Path(__file__).with_name("DIFFERENCES.md")
#: What the page is about.
_SERIES: Final = "3.13."
#: Random walks after all scenarios: less than half a minute.
_WALKS: Final = 60
_CLUSTER_SECTION: Final = "\n## In a cluster"
_ROW: Final = re.compile(r"^\| (`.+?`) \| (.+) \|$", re.MULTILINE)


def main(arguments: Sequence[str] | None = None) -> int:
    """Exit code 0 if nothing differs but what is listed."""
    options = _parser().parse_args(arguments)
    scenarios = catalogue.load()
    page = DIFFERENCES.read_text(encoding="utf-8")
    rows = _ROW.findall(page if options.cluster else page.split(_CLUSTER_SECTION)[0])
    listed = {name: text for names, text in rows for name in re.findall(r"`(.+?)`", names)}
    if wrong := [name for name in listed if not any(_is_for(name, s.name) for s in scenarios)]:
        print(f"{DIFFERENCES.name} lists scenarios that are not there: {', '.join(wrong)}")
        return 1

    def is_listed(name: str) -> bool:
        return any(_is_for(entry, name) for entry in listed)

    if options.only:
        scenarios = [s for s in scenarios if any(word in s.name for word in options.only)]
    if options.list:
        print("\n".join(each.name for each in scenarios))
        return 0
    if options.definitions:
        print(json.dumps(definitions.definitions(), indent=2))
        return 0
    started = time.monotonic()
    try:
        with ExitStack() as stack:
            defined = not options.walks
            theirs = _broker("RabbitMQ", options.rabbitmq, stack, defined)
            ours = _broker("amqbroker", options.ours, stack, defined, options.cluster)
            if theirs.controls is None or ours.controls is None:
                scenarios = [each for each in scenarios if not each.alone]
            version = version_of(theirs)
            ready = f"ready after {time.monotonic() - started:.0f} s"
            print(f"RabbitMQ {version} and amqbroker, {ready}", flush=True)
            if not version.startswith(_SERIES):
                print(f"{DIFFERENCES.name} is about {_SERIES}x: this one may differ in more")
            found = [] if options.walks else compare.run(theirs, ours, scenarios, is_listed)
            count = options.walks or (0 if options.only else _WALKS)
            failures = _walk(theirs, ours, options.seed, count)
            if ours.spread is not None:
                print(ours.spread.summary())
    except (brokers.NoBrokerError, FailedError) as error:
        print(error, file=sys.stderr)
        return 1
    if options.show:
        for each in found:
            print(f"\n{each.scenario.name}")
            print("\n".join(f"      {line}" for line in each.theirs.lines))
    failures += _report(found, listed)
    print(
        f"\n{len(found)} scenarios and {count} walks in {time.monotonic() - started:.0f} s, "
        f"{failures} failures"
    )
    return 1 if failures else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m interop.rabbitmq_comparison", description=__doc__
    )
    parser.add_argument(
        "--only", nargs="+", metavar="WORD", help="run only scenarios whose names contain WORD"
    )
    parser.add_argument(
        "--definitions",
        action="store_true",
        help="print the definitions that a running RabbitMQ must import first",
    )
    parser.add_argument("--list", action="store_true", help="list the scenarios")
    parser.add_argument(
        "--show", action="store_true", help="print everything that RabbitMQ's clients observed"
    )
    parser.add_argument(
        "--rabbitmq",
        metavar="URI",
        help="use a running RabbitMQ, skipping scenarios that need an operator",
    )
    parser.add_argument("--ours", metavar="URI", help="use a running amqbroker")
    parser.add_argument(
        "--cluster",
        action="store_true",
        help="run amqbroker as three nodes, and spread each scenario's queues over them",
    )
    parser.add_argument(
        "--walks",
        type=int,
        metavar="N",
        help=f"run only N random walks (default: all scenarios, then {_WALKS} walks)",
    )
    parser.add_argument("--seed", type=int, default=1, help="seed of the first walk")
    return parser


def _walk(theirs: Broker, ours: Broker, seed: int, count: int) -> int:
    """Play walks by their seeds; print those that differ, as short as they can be, and return how
    many do."""
    seeds = {f"walk {number}": number for number in range(seed, seed + count)}
    scenarios = [walks.scenario_of(name, walks.steps_of(n)) for name, n in seeds.items()]
    found = compare.run(theirs, ours, scenarios)
    report_retries(found)
    failures = 0
    for each in [each for each in found if each.differs]:
        name = each.scenario.name

        def again(steps: Sequence[walks.Step], name: str = name) -> compare.Comparison:
            return compare.run(theirs, ours, [walks.scenario_of(name, steps)])[0]

        steps = walks.shorten(walks.steps_of(seeds[name]), lambda tried: again(tried).differs)
        short = again(steps)
        if not short.differs:
            # An intermittent difference cannot be shortened reliably.
            steps, short = walks.steps_of(seeds[name]), each
        failures += 1
        print(f"\n{name} differs", *steps, sep="\n  ")
        print(short.text(), flush=True)
    return failures


def _broker(
    name: str, uri: str | None, stack: ExitStack, defined: bool, in_cluster: bool = False
) -> Broker:
    if uri:
        return running(name, uri, defined=defined)
    return stack.enter_context(
        brokers.rabbitmq() if name == "RabbitMQ" else brokers.ours(in_cluster)
    )


def _is_for(listed: str, name: str) -> bool:
    return name.startswith(listed[:-1]) if listed.endswith("*") else name == listed


def report_retries(found: list[compare.Comparison]) -> None:
    """Print each retried scenario with its first difference, and add it to CI's list."""
    for each in found:
        if summary := each.retry_summary():
            print(f"\nretried: {summary}", flush=True)
            if path := os.environ.get("CI_RETRIED"):
                with Path(path).open("a", encoding="utf-8") as file:
                    print(f"beside: {summary}", file=file)


def _report(found: list[compare.Comparison], listed: dict[str, str]) -> int:
    """Print what is wrong and return how much it is."""
    report_retries(found)
    failures = 0
    seen: dict[str, bool] = {}
    for each in found:
        name = each.scenario.name
        entries = [entry for entry in listed if _is_for(entry, name)]
        for entry in entries:
            seen[entry] = seen.get(entry, False) or each.differs
        if each.theirs.stopped and each.ours.stopped:
            print(f"\n{name} waits for what neither sends")
        elif each.differs and not entries:
            print(f"\n{name} differs")
        else:
            continue
        failures += 1
        print(each.text() or "\n".join(f"    {line}" for line in each.theirs.lines))
    for entry in [entry for entry, differs in seen.items() if not differs]:
        failures += 1
        print(f"\n{entry} is listed, yet differs no more: {listed[entry]}")
    if not found:
        return failures
    slow = sorted(
        (max(each.theirs.seconds, each.ours.seconds), each.scenario.name) for each in found
    )
    print("\nslowest: " + ", ".join(f"{name} {seconds:.1f} s" for seconds, name in slow[-3:]))
    return failures


if __name__ == "__main__":
    sys.exit(main())
