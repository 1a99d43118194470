"""The embedded test broker: startup, shutdown and settings."""

from __future__ import annotations

import multiprocessing
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pika
import pytest

from amqbroker.config import ConfigError
from amqbroker.server.startup import StartError
from amqbroker.testing import Broker, broker

pytest_plugins = ["pytester"]


def say_hello(url: str) -> bytes:
    """Send a message through a queue, and what comes out."""
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.queue_declare("hello")
        channel.basic_publish("", "hello", b"world")
        _, _, body = channel.basic_get("hello", auto_ack=True)
        assert isinstance(body, bytes)
        return body


def test_a_client_can_use_it() -> None:
    with broker() as running:
        assert say_hello(running.url) == b"world"


def test_it_is_gone_after_the_block() -> None:
    with broker() as running:
        folder = Path(running.config.data_dir)
        assert folder.is_dir()
    assert not folder.exists()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((running.host, running.port))


def test_it_is_gone_after_an_error_too() -> None:
    with pytest.raises(ZeroDivisionError), broker() as running:
        raise ZeroDivisionError
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((running.host, running.port))


def test_two_do_not_meet() -> None:
    with broker() as one, broker() as other:
        assert one.port != other.port
        say_hello(one.url)
        assert say_hello(other.url) == b"world"


def send_and_get(url: str, octet: bytes) -> None:
    """Messages of one octet, again and again, come out as they came in."""
    body = octet * 100_000
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.queue_declare("many")
        for _ in range(200):
            channel.basic_publish("", "many", body)
        for _ in range(200):
            assert channel.basic_get("many", auto_ack=True)[2] == body


def test_two_that_read_at_once_do_not_mix() -> None:
    with broker() as one, broker() as other, ThreadPoolExecutor() as threads:
        sends = [threads.submit(send_and_get, one.url, b"1")]
        sends.append(threads.submit(send_and_get, other.url, b"2"))
        for send in sends:
            send.result()


def test_settings_are_those_of_the_file() -> None:
    with broker(
        vhosts=[{"name": "/"}, {"name": "a/b"}],
        users=[
            {"name": "ann:1", "password": "p@ss", "permissions": {"a/b": dict.fromkeys(ALL, ".*")}}
        ],
    ) as running:
        assert say_hello(running.url_of("ann:1", "a/b")) == b"world"


ALL = ("configure", "write", "read")


def test_messages_outlive_it_in_a_folder_of_ones_own(tmp_path: Path) -> None:
    with (
        broker(data_dir=str(tmp_path)) as running,
        pika.BlockingConnection(pika.URLParameters(running.url)) as connection,
    ):
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("kept", durable=True)
        channel.basic_publish("", "kept", b"x", pika.BasicProperties(delivery_mode=2))
    with (
        broker(data_dir=str(tmp_path)) as running,
        pika.BlockingConnection(pika.URLParameters(running.url)) as connection,
    ):
        assert connection.channel().basic_get("kept", auto_ack=True)[2] == b"x"


@contextmanager
def forked_worker() -> Iterator[None]:
    """A worker as many tests start it: a copy of this process, with all that is open here."""
    worker = multiprocessing.get_context("fork").Process(target=time.sleep, args=(60,))
    worker.start()
    try:
        yield
    finally:
        worker.kill()
        worker.join()


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_forked_worker_keeps_nothing_of_a_broker_that_stopped(tmp_path: Path) -> None:
    with ExitStack() as stack:
        with broker(data_dir=str(tmp_path)) as running:
            client = socket.create_connection((running.host, running.port), timeout=5)
            with client:
                client.sendall(b"AMQP\x00\x00\x09\x01")
                assert client.recv(1) == b"\x01"
                stack.enter_context(forked_worker())
                # The broker goes on here, and not there.
                say_hello(running.url)
                client.sendall(b"no frame")
                while client.recv(65_536):
                    pass
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((running.host, running.port))
        address = f"{running.host}:{running.port}"
        with broker(data_dir=str(tmp_path), listeners=[address]) as again:
            assert say_hello(again.url) == b"world"


def test_a_client_that_stays_open_does_not_hold_up_the_end() -> None:
    with broker() as running:
        connection = pika.BlockingConnection(pika.URLParameters(running.url))
        started_at = time.monotonic()
    assert time.monotonic() - started_at < 1
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        connection.process_data_events()


def test_a_wrong_setting_is_a_config_error() -> None:
    with pytest.raises(ConfigError, match="did you mean 'limits'"), broker(limit={}):
        pass


def test_a_port_in_use_is_a_start_error() -> None:
    with (
        broker() as running,
        pytest.raises(StartError, match=f"127.0.0.1:{running.port}"),
        broker(listeners=[f"127.0.0.1:{running.port}"]),
    ):
        pass


def test_the_url_is_written_for_any_client() -> None:
    with broker(listeners=["[::1]:0"]) as running:
        assert running.url == f"amqp://guest:guest@[::1]:{running.port}/"


@pytest.mark.amqp_broker(server_properties={"product": "Test"})
def test_the_fixture_takes_settings_from_the_marker(amqp_broker: Broker) -> None:
    assert amqp_broker.config.server_properties.product == "Test"


def test_the_fixture_is_there_by_installation(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("def test_it(amqp_broker):\n    assert amqp_broker.url\n")
    pytester.runpytest_inprocess("-p", "no:cacheprovider").assert_outcomes(passed=1)


def publish(running: Broker, *bodies: bytes, queue: str = "jobs", **properties: object) -> None:
    """Persistent messages for a durable queue, which is declared if it is not there."""
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(queue, durable=True)
        for body in bodies:
            channel.basic_publish(
                "", queue, body, pika.BasicProperties(delivery_mode=2, **properties)
            )


def test_queues_and_messages_can_be_looked_at() -> None:
    with broker() as running:
        assert running.queues() == {}
        publish(running, b"one", b"\xff", headers={"n": 1})
        assert running.queues() == {"jobs": 2}
        one, other = running.messages("jobs")
        assert (one.body, other.body) == (b"one", b"\xff")
        assert (one.exchange, one.routing_key, one.redelivered) == ("", "jobs", False)
        assert one.properties == {"delivery_mode": 2, "headers": {"n": 1}}
        assert running.queues() == {"jobs": 2}


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_restart_keeps_addresses_and_persistent_messages(is_killed: bool) -> None:
    management = {"listeners": ["127.0.0.1:0"], "metrics_listeners": []}
    with broker(management=management) as running:
        before = running.url, running.management_url
        publish(running, b"one")
        connection = pika.BlockingConnection(pika.URLParameters(running.url))
        if is_killed:
            running.kill()
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection((running.host, running.port))
        running.restart()
        with pytest.raises(pika.exceptions.AMQPError):
            connection.channel()
        assert (running.url, running.management_url) == before
        assert [message.body for message in running.messages("jobs")] == [b"one"]


def test_a_killed_broker_goes_with_the_block() -> None:
    with broker() as running:
        running.kill()
    assert not Path(running.config.data_dir).exists()


def test_tests_can_share_a_broker() -> None:
    with broker() as running:
        url = running.url
        publish(running, b"one")
        running.reset()
        assert running.url == url
        assert running.queues() == {}
        assert say_hello(url) == b"world"


def test_publishers_can_be_blocked() -> None:
    with broker() as running:
        running.block()
        parameters = pika.URLParameters(running.url)
        parameters.blocked_connection_timeout = 0.2
        connection = pika.BlockingConnection(parameters)
        channel = connection.channel()
        channel.basic_publish("", "jobs", b"one")
        with pytest.raises(pika.exceptions.ConnectionBlockedTimeout):
            connection.process_data_events(10)
        running.unblock()
        assert say_hello(running.url) == b"world"


def test_an_hour_can_pass_at_once() -> None:
    with (
        broker(limits={"heartbeat_s": 10}) as running,
        pika.BlockingConnection(pika.URLParameters(running.url)) as connection,
    ):
        channel = connection.channel()
        channel.exchange_declare(
            "later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"}
        )
        channel.queue_declare("jobs", durable=True)
        channel.queue_bind("jobs", "later")
        properties = pika.BasicProperties(delivery_mode=2, headers={"x-delay": 3_600_000})
        channel.confirm_delivery()
        channel.basic_publish("later", "", b"in an hour", properties)
        channel.queue_declare("short", arguments={"x-message-ttl": 3_600_000})
        channel.basic_publish("", "short", b"for an hour")
        assert running.queues() == {"jobs": 0, "short": 1}
        running.pass_time(3601)
        assert running.queues() == {"jobs": 1, "short": 0}
        assert channel.basic_get("jobs", auto_ack=True)[2] == b"in an hour"


def test_a_test_that_freezes_time_does_not_stop_the_broker(monkeypatch: pytest.MonkeyPatch) -> None:
    """As freezegun does it."""
    with broker() as running:
        for name in ("time", "monotonic"):
            stands_still = getattr(time, name)()
            monkeypatch.setattr(time, name, lambda stands_still=stands_still: stands_still)
        with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
            channel = connection.channel()
            arguments = {"x-message-ttl": 50, "x-dead-letter-exchange": "amq.fanout"}
            channel.queue_declare("short", arguments=arguments)
            channel.queue_declare("after")
            channel.queue_bind("after", "amq.fanout")
            channel.basic_publish("", "short", b"one")
            _, _, body = next(channel.consume("after", auto_ack=True))
            assert body == b"one"
