"""The options and fixtures that all login checks share."""

import signal
from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--rabbitmq", type=Path, help="a conda environment that contains RabbitMQ")


def pytest_configure():
    # RabbitMQ has its own process group, so it would outlive a run that ends without teardown.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.fixture(scope="module", params=["ours", "reference"])
def product(request):
    """Runs a module on amqbroker and on RabbitMQ. `-k 'not reference'` leaves RabbitMQ out."""
    return request.param
