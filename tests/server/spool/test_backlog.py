"""A backlog charges its budget for the output that it holds in memory."""

from types import SimpleNamespace

import pytest

from amqbroker.server.spool.backlog import CHUNK_BYTES, Backlog
from amqbroker.server.spool.spool import Spool
from tests.support.factories import make_broker


@pytest.fixture
def backlog(tmp_path):
    broker = make_broker()
    # The spool needs an event loop only for its files, and these tests write none.
    spool = Spool(SimpleNamespace(node=SimpleNamespace(broker=broker), loop=None), str(tmp_path))
    return Backlog(spool, broker.output_budgets.clients, "receiver", lambda: None)


def test_a_write_frees_only_the_output_that_preceded_it(backlog):
    backlog.add([bytes(CHUNK_BYTES)])
    _, end = backlog.begin_write()
    backlog.add([bytes(2 * CHUNK_BYTES)])
    backlog.free_until(end)
    assert backlog.share.budget.used_bytes == 2 * CHUNK_BYTES


def test_a_write_that_the_receiver_overtakes_charges_nothing_again(backlog):
    backlog.add([bytes(CHUNK_BYTES)])
    _, end = backlog.begin_write()
    backlog.add([bytes(CHUNK_BYTES)])
    assert len(backlog.take() + backlog.take()) == 2 * CHUNK_BYTES
    assert backlog.share.budget.used_bytes == 0
    backlog.free_until(end)
    assert backlog.share.budget.used_bytes == 0
