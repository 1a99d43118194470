"""The `amqp_broker` pytest fixture, which runs a real broker on a free port for one test.

    def test_it(amqp_broker):
        connection = pika.BlockingConnection(pika.URLParameters(amqp_broker.url))

pytest loads this module through an entry point, so installing amqbroker is enough. The marker
accepts the same settings as `amqbroker.testing.broker`:
`@pytest.mark.amqp_broker(limits={"heartbeat_s": 1})`.
"""

import sys
from _thread import start_new_thread
from collections.abc import Generator, Iterator
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from amqbroker.testing import Broker

# Each of a report's four queries may wait five seconds for a busy broker.
REPORT_TIMEOUT_S: Final = 30.0


def pytest_configure(config: pytest.Config) -> None:
    """Register the `amqp_broker` marker."""
    config.addinivalue_line(
        "markers", "amqp_broker(**settings): settings for the amqp_broker fixture"
    )


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the state of every broker and cluster among a failed test's fixtures to its report."""
    outcome = yield
    inspection = sys.modules.get("amqbroker.testing.inspection")
    if inspection is None or outcome.excinfo:
        return
    report = outcome.get_result()
    if not report.failed or report.when == "teardown":
        return
    # Several fixtures may return the same broker.
    for value in {id(each): each for each in getattr(item, "funcargs", {}).values()}.values():
        # `isinstance` would evaluate a lazy object.
        if issubclass(type(value), inspection.Inspection):
            report.sections.append(("amqbroker", _report_of(value)))


def _report_of(broker: Broker) -> str:
    """Return a broker's report, or the reason why there is none. An exception would end pytest."""
    text: Future[str] = Future()

    def fetch() -> None:
        try:
            text.set_result(broker.report())
        except BaseException as error:  # The test may have killed the broker.
            text.set_result(f"the broker does not respond: {error!r}")

    try:
        # The test's patches are still active, and may include `threading.Thread`.
        start_new_thread(fetch, ())
        return text.result(REPORT_TIMEOUT_S)
    except TimeoutError, pytest.fail.Exception:  # pytest-timeout raises the second.
        return "the broker does not respond in time"
    except RuntimeError as error:  # The test may have used up the threads.
        return f"the broker cannot be asked: {error!r}"


@pytest.fixture
def amqp_broker(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """A running broker with `url`, `host` and `port`."""
    # Imported here, so that suites that do not use the fixture do not pay for it.
    from amqbroker.testing import broker

    marker = request.node.get_closest_marker("amqp_broker")
    with broker(**(marker.kwargs if marker else {})) as running:
        yield running
