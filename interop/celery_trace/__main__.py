"""Send one Celery task that keeps failing, then check and print the trace that a receiver gets."""

import argparse
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from interop import checklist
from interop.catalog import SUITE
from tests.support.collector import Collector, ReceivedSpan
from tests.support.polling import wait_until
from tests.support.process import broker_process

APP: Final = "interop.celery_trace.tasks"
WORKER: Final = ("celery", "-A", APP, "worker", "--pool=solo", "--loglevel=critical")
WAIT_S: Final = 90
# The spans of the broker in order, each with its outcome.
BROKER_SPANS: Final = [
    ("wait payments", "delivered"),
    *[("deliver payments", "failed"), ("retry payments", "delivered")] * 2,
    ("deliver payments", "failed"),
    ("dead_letter payments", "dead_lettered"),
]


def _collect() -> list[ReceivedSpan]:
    """Run a broker, a publisher and a worker, and return their spans, earliest first."""
    with ExitStack() as stack:
        collector = stack.enter_context(Collector())
        directory = Path(stack.enter_context(TemporaryDirectory(prefix="amqbroker-trace-")))
        broker = stack.enter_context(broker_process(directory, tracing={"endpoint": collector.url}))
        broker.channel().declare_queue("payments.dead", durable=True)

        def start(service: str, *arguments: str) -> subprocess.Popen[bytes]:
            environment = {
                **os.environ,
                "CELERY_BROKER_URL": broker.uri,
                "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
                "OTEL_SERVICE_NAME": service,
            }
            command = [sys.executable, "-m", *arguments]
            process = subprocess.Popen(
                command, cwd=SUITE.parent, env=environment, stdout=subprocess.DEVNULL
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        assert start("web", APP, "42").wait(WAIT_S) == 0
        start("worker", *WORKER, "--without-mingle", "--without-gossip")
        # The publisher has two spans, and the worker one for each attempt.
        count = len(BROKER_SPANS) + 2 + 3
        wait_until(lambda: len(collector.spans) >= count, f"{count} spans have arrived", WAIT_S)
        return sorted(collector.spans, key=lambda span: span.start)


def _print_tree(spans: list[ReceivedSpan], parent_id: str = "", depth: int = 0) -> None:
    for span in spans:
        if span.parent_id == parent_id:
            name = f"{'  ' * depth}{span.name}"
            outcome = span.attributes.get("amqbroker.outcome", "")
            reason = span.attributes.get("amqbroker.dead_letter.reason", "")
            duration = f"{(span.end - span.start) * 1000:.0f} ms"
            print(f"{name:26}{span.resource['service.name']:10}{duration:>9}  {outcome} {reason}")
            _print_tree(spans, span.span_id, depth + 1)


def retries_and_dead_letter() -> None:
    """The spans of the broker and the worker are all children of the publisher's span."""
    spans = _collect()
    _print_tree(spans)
    checkout, publish, *later = spans
    assert (checkout.name, publish.name) == ("checkout", "apply_async/charge")
    assert {(span.trace_id, span.parent_id) for span in later} == {
        (checkout.trace_id, publish.span_id)
    }
    ours = [span for span in later if span.resource["service.name"] == "amqbroker"]
    assert [(span.name, span.attributes["amqbroker.outcome"]) for span in ours] == BROKER_SPANS
    assert ours[-1].attributes["amqbroker.dead_letter.reason"] == "delivery_limit"
    assert [span.name for span in later if span not in ours] == ["run/charge"] * 3


def main() -> int:
    """Run the check and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m interop.celery_trace")
    parser.add_argument(
        "--uri", help="ignored; `python -m interop.clients` passes it to every client"
    )
    parser.add_argument("--prefix", help="ignored, like --uri")
    parser.add_argument("--only", nargs="+", help="ignored, because there is one check")
    parser.parse_args()
    checks = {"retries_and_dead_letter": retries_and_dead_letter}
    return 0 if checklist.run(checks, check_s=None, total_s=WAIT_S + 20) else 1


if __name__ == "__main__":
    sys.exit(main())
