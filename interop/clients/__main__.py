"""Run every client through the checklist and print a table of results."""

import argparse
import os
import re
import secrets
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from interop import broker, catalog, cluster
from interop.checklist import FAIL, Result
from interop.clients import report, runner
from interop.clients.runner import Outcome
from tests.support.polling import FailedError
from tests.support.process import BrokerProcess


def main(arguments: Sequence[str] | None = None) -> int:
    """Exit code 0 if nothing failed, 1 if a check failed, 2 if there was nothing to run."""
    options = _parser().parse_args(arguments)
    clients = catalog.load()
    if options.list:
        for client in clients:
            print(f"{_key(client.name):28} {client.install}")
        return 0
    if options.client:
        wanted = {_key(name) for name in options.client}
        if unknown := wanted - {name for client in clients for name in _names(client)}:
            print(f"no such client: {', '.join(sorted(unknown))}; see --list", file=sys.stderr)
            return 2
        clients = [client for client in clients if not wanted.isdisjoint(_names(client))]
    try:
        outcomes = _run_all(clients, options)
    except FailedError as error:
        print(f"{error}", file=sys.stderr)
        return 1
    colour = sys.stdout.isatty() and "NO_COLOR" not in os.environ
    width = shutil.get_terminal_size((120, 24)).columns
    print()
    print(report.render(outcomes, width=width, colour=colour))
    return 1 if any(outcome.failures for outcome in outcomes) else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m interop.clients", description=__doc__)
    parser.add_argument("--uri", help="URI of a running broker (default: start amqbroker)")
    parser.add_argument(
        "--cluster",
        action="store_true",
        help="start a three-node cluster and use the node that leads no durable queue",
    )
    parser.add_argument(
        "--restarts",
        action="store_true",
        help="with --cluster: restart the other nodes in turn during the run",
    )
    parser.add_argument(
        "--client",
        nargs="+",
        action="extend",
        metavar="NAME",
        help="run only these clients, given by name or directory",
    )
    parser.add_argument(
        "--require-all", action="store_true", help="fail if a client is not installed"
    )
    parser.add_argument(
        "--broker",
        default=broker.DEFAULT_COMMAND,
        metavar="COMMAND",
        help="command that starts the broker; expands {python}, {bind} and {data} (%(default)s)",
    )
    parser.add_argument(
        "--list", action="store_true", help="list the clients and how to install them"
    )
    return parser


def _run_all(clients: list[catalog.Client], options: argparse.Namespace) -> list[Outcome]:
    outcomes: list[Outcome] = []
    with ExitStack() as stack:
        own = None if options.uri else stack.enter_context(_own(options))
        uri = options.uri or (own.uri if own else "")
        print(f"Broker: {uri if own is None else f'{options.broker} at {uri}'}", flush=True)
        for client in clients:
            outcome = _run_one(client, uri, options.require_all)
            outcomes.append(outcome)
            if own is not None:
                own.check()  # a broker that has died would fail all that follow, and less clearly
    return outcomes


@contextmanager
def _own(options: argparse.Namespace) -> Iterator[BrokerProcess]:
    """The broker of this run, or the node of its cluster that clients use."""
    if not options.cluster:
        with broker.started(options.broker) as own:
            yield own
        return
    copies = 3 if options.restarts else 1
    with ExitStack() as stack:
        folder = stack.enter_context(TemporaryDirectory(prefix="amqbroker-interop-"))
        others = stack.enter_context(cluster.others(copies))
        settings = Path(folder, "amqbroker.yaml")
        settings.write_text(others.section)
        own = stack.enter_context(broker.started(f"{options.broker} --config {settings}"))
        cluster.lead_nothing(own)
        if options.restarts:
            stack.enter_context(cluster.restarting(own, others.nodes))
        yield own


def _run_one(client: catalog.Client, uri: str, require_all: bool) -> Outcome:
    prefix = f"interop.{_key(client.name)}.{secrets.token_hex(4)}"
    outcome = runner.run(client, uri, prefix)
    if outcome.skipped and require_all:
        outcome = replace(
            outcome, skipped="", results={"installed": Result("installed", FAIL, outcome.skipped)}
        )
    print(f"{time.strftime('%H:%M:%S')} {client.name}: {outcome.summary()}", flush=True)
    if outcome.failures:
        for line in outcome.output:
            print(f"    {line}")
    return outcome


def _key(name: str) -> str:
    """A client's name as people may type it and as it stands in names on the broker."""
    return re.sub(r"[^a-z0-9.]+", "-", name.lower()).strip("-")


def _names(client: catalog.Client) -> tuple[str, str]:
    """What `--client` takes for it: its name or its folder, which may hold several."""
    return _key(client.name), _key(client.folder.name)


if __name__ == "__main__":
    sys.exit(main())
