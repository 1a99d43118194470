"""Shared fixtures for the command-line tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from amqbroker.testing import Broker, broker


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Broker]:
    """A running broker whose data directory is `tmp_path / "data"`."""
    with broker(data_dir=str(tmp_path / "data")) as amqp:
        yield amqp
