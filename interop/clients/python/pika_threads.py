"""The driver for pika's threaded Connection, available since pika 1.5.

Its calls block like those of BlockingConnection, except that publishes return immediately.
Confirms, returns and deliveries arrive as callbacks on another thread.
"""

import time
from concurrent.futures import Future
from typing import Any, ClassVar

import pika
from pika.spec import Basic

from interop.clients.python import driver, pika_common
from interop.clients.python.address import Address
from interop.clients.python.driver import ANSWER_S, NackedError, Properties, Returned
from interop.clients.python.pika_blocking import BlockingChannel
from interop.clients.python.pika_common import broker_errors, to_properties


class ThreadedChannel(BlockingChannel):
    def __init__(self, connection: Any, confirm: bool) -> None:
        driver.Channel.__init__(self)
        self._channel = connection.channel()
        self._confirms: dict[int, Future[bool]] = {}
        self._returned: list[Returned] = []
        self._confirm = confirm
        if confirm:
            self._channel.add_on_return_callback(self._on_return)
            self._channel.confirm_delivery(self._on_confirm)

    # Callbacks of pika, in the channel's thread.

    def _on_return(self, _channel: object, method: Any, _properties: object, body: bytes) -> None:
        self._returned.append(
            Returned(method.reply_code, method.reply_text, method.routing_key, body)
        )

    def _on_confirm(self, frame: Any) -> None:
        method = frame.method
        upto = method.delivery_tag
        for tag in list(self._confirms):
            if tag == upto or (method.multiple and tag < upto):
                self._confirms.pop(tag).set_result(isinstance(method, Basic.Ack))

    # The driver's side.

    def publish(
        self,
        exchange: str,
        key: str,
        body: bytes,
        properties: Properties | None = None,
        *,
        mandatory: bool = False,
    ) -> Returned | None:
        confirmed: Future[bool] = Future()

        def sent(tag: int) -> None:
            """In the loop's thread, before the broker can answer."""
            self._confirms[tag] = confirmed

        with broker_errors():
            self._channel.basic_publish(
                exchange, key, body, to_properties(properties), mandatory, sent
            )
        if not self._confirm:
            return None
        if not self._wait(confirmed):
            raise NackedError
        return self._returned.pop() if self._returned else None

    def _wait(self, confirmed: Future[bool]) -> bool:
        deadline = time.monotonic() + ANSWER_S
        while not confirmed.done() and self._channel.is_open and time.monotonic() < deadline:
            self.poll(0.001)
        assert confirmed.done() or self._channel.is_open, "the channel was closed"
        return confirmed.result(0)

    def poll(self, seconds: float) -> None:
        time.sleep(min(seconds, 0.005))  # the channel's thread fills the inbox


class ThreadedConnection(driver.Connection):
    def __init__(self, parameters: pika.ConnectionParameters) -> None:
        self._connection = pika.Connection(parameters)

    def channel(self, *, confirm: bool = False) -> driver.Channel:
        with broker_errors():
            return ThreadedChannel(self._connection, confirm)

    def idle(self, seconds: float) -> None:
        time.sleep(seconds)

    def is_open(self) -> bool:
        return self._connection.is_open

    def close(self) -> None:
        self._connection.close()

    def abandon(self) -> None:
        self._connection.abort()


class PikaThreads(driver.Driver):
    """pika, Connection."""

    error_types: ClassVar[dict[int, str]] = pika_common.ERROR_TYPES
    explains_late: ClassVar[bool] = False

    def connect(self, address: Address, *, heartbeat_s: int = 60) -> driver.Connection:
        return ThreadedConnection(pika_common.parameters(address, heartbeat_s))
