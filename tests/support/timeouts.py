"""A pytest plugin that keeps real timeouts from expiring in the tests of `make test`.

A test that examines one of these timeouts sets it itself. The `long` and `nightly` tests,
and brokers in other processes, have the real values.
"""

from collections.abc import Generator

import pytest

from amqbroker.testing import brokers
from amqbroker.testing.brokers import build_config

NEVER_S = 3600
TIMEOUTS = (
    "amqbroker.commands.body_output.RESERVATION_S",
    "amqbroker.commands.handlers.leases.DISK_TIMEOUT_S",
    "amqbroker.commands.handlers.queues.DISK_TIMEOUT_S",
    "amqbroker.commands.searching.WRITE_TIMEOUT_S",
    "amqbroker.api.bodies.LOGIN_TIMEOUT_S",
    "amqbroker.api.server.IDLE_TIMEOUT_S",
    "amqbroker.console.client.COMPLETION_TIMEOUT_S",
    "amqbroker.console.client.RESPONSE_TIMEOUT_S",
    "amqbroker.cli.health.TIMEOUT_S",
    "amqbroker.history.service.LAST_WRITE_S",
    "amqbroker.history.service.READING_DELAY_S",
    "amqbroker.server.auth.http_backend.LOG_INTERVAL_S",
    "amqbroker.server.oauth.documents.OPTIONAL_PROXY_TIMEOUT_S",
    "amqbroker.server.oauth.documents.SILENCE_TIMEOUT_S",
    "amqbroker.server.oauth.provider.TIMEOUT_S",
    "amqbroker.lifecycle.shutdown.FLUSH_TIMEOUT_S",
    "amqbroker.lifecycle.shutdown.WIND_DOWN_TIMEOUT_S",
    "amqbroker.testing.broker_thread.START_TIMEOUT_S",
    "amqbroker.testing.broker_thread.STOP_TIMEOUT_S",
    "amqbroker.testing.clusters.FORMATION_TIMEOUT_S",
    "pika.connection.Parameters.DEFAULT_HEARTBEAT_TIMEOUT",
    "pika.connection.Parameters.DEFAULT_SOCKET_TIMEOUT",
    "pika.connection.Parameters.DEFAULT_STACK_TIMEOUT",
)


def _build_config(settings):
    limits = {"handshake_timeout_s": NEVER_S, **settings.get("limits", {})}
    return build_config({**settings, "limits": limits})


# A fixture would not cover the setup of the fixtures that a module shares.
@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if not (item.get_closest_marker("long") or item.get_closest_marker("nightly")):
            for name in TIMEOUTS:
                patch.setattr(name, NEVER_S)
            patch.setattr(brokers, "build_config", _build_config)
        return (yield)
