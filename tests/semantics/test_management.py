"""Compatibility with the HTTP responses of RabbitMQ's management plugins."""

from urllib.request import urlopen

import pytest

from amqbroker.testing import broker
from tests.support.admin.api import Api


@pytest.fixture
def overview():
    """The API overview of a broker with HTTP and metrics listeners."""
    places = {"listeners": ["127.0.0.1:0"], "metrics_listeners": ["127.0.0.1:0"]}
    with broker(management=places) as running:
        yield Api(running).get("overview")


def test_api_reports_its_version(overview):
    assert overview["rabbitmq_version"].startswith("3.13.")


def test_metrics_use_rabbitmq_names(overview):
    ports = {each["protocol"]: each["port"] for each in overview["listeners"]}
    with urlopen(f"http://127.0.0.1:{ports['http/prometheus']}/metrics") as answer:
        assert "\nrabbitmq_queue_messages_ready 0" in answer.read().decode()
