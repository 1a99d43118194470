"""Runs each scenario once for every selected pair of brokers.

The first broker of a pair runs the links, and hosts the sites `local` and `middle`. The second
hosts the site `remote`. A broker starts when the first scenario needs it.
"""

import signal
from contextlib import closing
from pathlib import Path

import pytest

from interop.links import servers
from interop.links.proxy import Proxy
from interop.links.sites import Site

PAIRS = ["amqbroker-amqbroker", "amqbroker-rabbitmq", "rabbitmq-amqbroker"]


def pytest_addoption(parser):
    parser.addoption(
        "--pairs",
        choices=[*PAIRS, "rabbitmq-rabbitmq", "all"],
        default=PAIRS[0],
        help="the local and the remote broker; `all` selects every pair that includes amqbroker",
    )
    parser.addoption("--rabbitmq", type=Path, help="a conda environment that contains RabbitMQ")


def pytest_configure(config):
    config.addinivalue_line("markers", "amqbroker_only: skip if RabbitMQ runs the links")
    # RabbitMQ has its own process group, so it would outlive a run that ends without teardown.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_generate_tests(metafunc):
    selected = metafunc.config.getoption("pairs")
    metafunc.parametrize("pair", PAIRS if selected == "all" else [selected])


@pytest.fixture(scope="session")
def local_amqbroker():
    with servers.amqbroker("local") as server:
        yield server


@pytest.fixture(scope="session")
def remote_amqbroker():
    with servers.amqbroker("remote") as server:
        yield server


@pytest.fixture(scope="session")
def rabbitmq(pytestconfig):
    with servers.rabbitmq(pytestconfig.getoption("rabbitmq")) as server:
        servers.speed_up_statistics(server)
        yield server


@pytest.fixture
def local_server(request, pair):
    if pair.startswith("amqbroker"):
        return request.getfixturevalue("local_amqbroker")
    if request.node.get_closest_marker("amqbroker_only"):
        pytest.skip("RabbitMQ's links behave differently")
    return request.getfixturevalue("rabbitmq")


@pytest.fixture
def remote(request, pair):
    name = "remote_amqbroker" if pair.endswith("amqbroker") else "rabbitmq"
    with closing(Site(request.getfixturevalue(name))) as site:
        yield site


@pytest.fixture
def local(local_server, remote):
    """Depends on `remote`, so that the links are deleted before their remote end."""
    with closing(Site(local_server)) as site:
        yield site


@pytest.fixture
def middle(local_server, remote):
    with closing(Site(local_server)) as site:
        yield site


@pytest.fixture
def proxy(remote):
    with closing(Proxy(remote.address)) as proxy:
        yield proxy
