"""Only one large response is in memory at a time, and small responses do not wait for it."""

import asyncio
import socket
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import repeat
from select import select

import pytest

from amqbroker.api.large_responses import WAITING_MAX, ResponseSlot
from amqbroker.api.pacing import SMALL_LIST_ITEMS_MAX, Pacer
from tests.support.admin.api import Api
from tests.support.polling import WAIT_S

QUEUE_COUNT = SMALL_LIST_ITEMS_MAX + 500


@pytest.fixture(scope="module", autouse=True)
def _many_queues(running):
    """Long names make the metrics larger than the socket buffers."""
    queues = [{"name": f"{number:0200}"} for number in range(QUEUE_COUNT)]
    assert Api(running).ask("POST", "definitions/%2F", {"queues": queues})[0] == 204


def scrape_without_reading(metrics_url):
    connection = socket.create_connection(("127.0.0.1", int(metrics_url.rpartition(":")[2])), 60)
    connection.sendall(b"GET /metrics/per-object HTTP/1.1\r\nHost: localhost\r\n\r\n")
    return connection


def status_of(connection):
    return int(connection.recv(12)[-3:])


@pytest.mark.nightly
def test_large_responses_wait_for_a_slow_client_and_small_ones_do_not(api, metrics_url):
    with ExitStack() as stack:
        slow = stack.enter_context(scrape_without_reading(metrics_url))
        assert status_of(slow) == 200
        others = [
            stack.enter_context(scrape_without_reading(metrics_url)) for _ in range(WAITING_MAX + 1)
        ]
        [refused] = select(others, [], [], 60)[0]
        assert status_of(refused) == 503
        others.remove(refused)
        assert [api.ask("GET", path)[0] for path in ("queues", "bindings")] == [503, 503]
        assert api.get("queues?page=1")["total_count"] == QUEUE_COUNT
        with urllib.request.urlopen(f"{metrics_url}/metrics", timeout=WAIT_S) as response:
            assert response.status == 200
        slow.close()
        [following] = select(others, [], [], 60)[0]
        assert status_of(following) == 200


@pytest.mark.long
def test_concurrent_large_lists_are_all_complete(api):
    with ThreadPoolExecutor() as pool:
        lists = list(pool.map(api.get, ["queues", "queues?sort=name", "bindings"]))
    assert [len(each) for each in lists] == [QUEUE_COUNT] * 3


@pytest.mark.parametrize("iterations", [0, 20])
def test_a_large_response_is_abandoned_when_its_client_leaves(iterations):
    async def run():
        slot = ResponseSlot()
        with slot.request():
            builder = asyncio.ensure_future(Pacer().collect_response(repeat(None), 10))
            for _ in range(iterations):
                await asyncio.sleep(0)
        await asyncio.wait([builder])
        return builder.cancelled(), slot.lock.locked()

    assert asyncio.run(run()) == (True, False)
