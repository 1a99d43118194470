"""Shared fixtures for the command-line tests."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from amqbroker.testing import Broker, broker
from tests.support.admin.ctl import invoke
from tests.support.links.parameters import SHOVEL
from tests.support.polling import wait_until


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Broker]:
    """A running broker whose data directory is `tmp_path / "data"`."""
    with broker(data_dir=str(tmp_path / "data")) as amqp:
        yield amqp


@pytest.fixture
def linked(running: Broker) -> Broker:
    """A broker with the shovel `s`, and a federated exchange whose upstream refuses the login."""
    upstream = {"uri": f"amqp://nobody:s3cret@{running.host}:{running.port}"}
    for command in (
        ("set_parameter", "shovel", "s", json.dumps(SHOVEL)),
        ("set_parameter", "federation-upstream", "up", json.dumps(upstream)),
        ("set_policy", "p", "^amq.fanout$", '{"federation-upstream": "up"}'),
    ):
        assert invoke(running, *command).exit_code == 0
    wait_until(lambda: "error" in invoke(running, "federation_status").stdout, "the link fails")
    return running
