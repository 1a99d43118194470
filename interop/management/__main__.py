"""Test amqbroker with rabbitmqadmin, Flower and a web browser, and compare its HTTP API with
RabbitMQ's.

`--pictures docs/pictures` takes the documentation's screenshots instead.
"""

import argparse
import json
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from interop import broker
from interop.management import browser, comparison, failures, flower, pictures, scenarios, tool
from interop.management.api import Api
from interop.rabbitmq_comparison import brokers
from interop.rabbitmq_comparison.installed import SYSTEM
from tests.support.ports import free_port


def use_tool(command: str, port: int, directory: Path) -> list[str]:
    """Run every rabbitmqadmin command and return the failures."""
    with broker.started(command) as ours:
        found = tool.run(port, ours.uri, directory)
    print(f"rabbitmqadmin: {len(tool.STEPS)} commands, {len(found)} failures")
    return found


def use_flower(command: str, port: int, directory: Path) -> list[str]:
    """Run Flower and return the failures."""
    with broker.started(command) as ours:
        found = flower.run(port, ours.uri, directory)
    print(f"Flower: {len(found)} failures")
    return found


def use_page(command: str, port: int, pattern: str) -> None:
    """Run the browser tests. Raise AssertionError if one fails."""
    with broker.started(command), browser.chromium() as chromium:
        scenarios.run(browser.Page(chromium, f"http://127.0.0.1:{port}/"), Api(port), pattern)
    print("web UI: passed")


def use_page_on_cluster() -> None:
    """Run the browser tests on a cluster. Raise AssertionError if one fails."""
    with failures.running_cluster() as cluster, browser.chromium() as chromium:
        page = browser.Page(chromium, f"http://127.0.0.1:{cluster.api.port}/")
        failures.run(page, cluster)
        scenarios.check_console(page)
    print("web UI on a cluster: passed")


def compare(command: str, port: int) -> list[str]:
    """Compare the responses of both brokers and return the unlisted differences."""
    their_port = free_port()
    with (
        broker.started(command) as ours,
        brokers.rabbitmq(furnished=False, http_port=their_port, installed=SYSTEM) as theirs,
    ):
        address = theirs.address
        uri = f"amqp://guest:guest@{address.host}:{address.port}/%2F"
        found = comparison.run(Api(their_port), Api(port), (uri, ours.uri))
    print(f"side by side: {len(found)} differences that are not listed")
    return found


PARTS: Final = ("tool", "flower", "page", "cluster", "comparison")


def main() -> int:
    """Return 0 if all tests pass and all differences are listed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PARTS, help="run only this part")
    parser.add_argument("-k", default="", metavar="PATTERN", help="select scenarios of `page`")
    parser.add_argument("--pictures", type=Path, metavar="DIR", help="only take screenshots")
    options = parser.parse_args()
    parts = (options.only,) if options.only else PARTS
    if options.pictures:
        pictures.take(options.pictures)
        return 0
    problems: list[str] = []
    with TemporaryDirectory(prefix="management-") as name:
        directory = Path(name)
        port = free_port()
        settings = directory / "amqbroker.yaml"
        listeners = {"listeners": [f"127.0.0.1:{port}"], "metrics_listeners": []}
        settings.write_text(json.dumps({"management": listeners}))
        command = f"{broker.DEFAULT_COMMAND} --config {settings}"
        if "tool" in parts:
            problems += use_tool(command, port, directory)
        if "flower" in parts:
            problems += use_flower(command, port, directory)
        if "page" in parts:
            use_page(command, port, options.k)
        if "cluster" in parts:
            use_page_on_cluster()
        if "comparison" in parts:
            problems += compare(command, port)
    print("\n".join(problems))
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
