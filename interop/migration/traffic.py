"""Live clients that can be switched to another broker, and count their messages themselves."""

import threading
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import amqp.exceptions
import kombu.exceptions
import pika

from interop.clients.python.address import Address
from interop.migration import tasks
from interop.migration.estate import channel_to

INTERVAL_S: Final = 0.1
COUNTDOWN_S: Final = 5
_FAILURES: Final = (
    *(OSError, pika.exceptions.AMQPError),
    *(amqp.exceptions.AMQPError, kombu.exceptions.KombuError),
)


class Client:
    """A thread that stays connected to `address`, and reconnects after a failure."""

    def __init__(self, address: Address) -> None:
        #: The messages that the broker has confirmed or delivered.
        self.numbers: list[int] = []
        self._start(address)

    def switch(self, address: Address) -> None:
        """Disconnect gracefully, and connect to another broker."""
        self.close()
        self._start(address)

    def close(self) -> None:
        self._is_closing.set()
        self._thread.join()

    def _start(self, address: Address) -> None:
        self._is_closing = threading.Event()
        self._thread = threading.Thread(target=self._keep_connected, args=[address], daemon=True)
        self._thread.start()

    def _keep_connected(self, address: Address) -> None:
        while not self._is_closing.is_set():
            try:
                self._work(address)
            except _FAILURES:
                # The broker is restarting.
                time.sleep(INTERVAL_S)

    def _work(self, address: Address) -> None:
        raise NotImplementedError


class Publisher(Client):
    """Publishes consecutive numbers, and repeats one that was not confirmed."""

    def __init__(self, address: Address, exchange: str, key: str) -> None:
        self._route = (exchange, key)
        super().__init__(address)

    def _work(self, address: Address) -> None:
        with channel_to(address) as channel:
            channel.confirm_delivery()
            while not self._is_closing.wait(INTERVAL_S):
                number = len(self.numbers)
                properties = pika.BasicProperties(delivery_mode=2)
                channel.basic_publish(*self._route, str(number), properties)
                self.numbers.append(number)


class Consumer(Client):
    """Records each message before it acknowledges the message."""

    def __init__(self, address: Address, queue: str) -> None:
        self._queue = queue
        super().__init__(address)

    def _work(self, address: Address) -> None:
        with channel_to(address) as channel:
            channel.basic_qos(prefetch_count=10)
            for method, _, body in channel.consume(self._queue, inactivity_timeout=INTERVAL_S):
                if self._is_closing.is_set():
                    return
                if method is not None:
                    self.numbers.append(int(body))
                    channel.basic_ack(method.delivery_tag)


class TaskSender(Client):
    """Sends Celery tasks, of which every third has a countdown."""

    def _work(self, address: Address) -> None:
        with tasks.app.connection_for_write(address.uri()) as connection:
            while not self._is_closing.wait(INTERVAL_S):
                number = len(self.numbers)
                countdown = None if number % 3 else COUNTDOWN_S
                tasks.record.apply_async([number], countdown=countdown, connection=connection)
                self.numbers.append(number)


class Worker:
    """A Celery worker, with the interface of a `Client`."""

    def __init__(self, address: Address, done: Path) -> None:
        self._done = done
        self._process = ExitStack()
        self.switch(address)

    @property
    def numbers(self) -> list[int]:
        return list(map(int, self._done.read_text().split()))

    def switch(self, address: Address) -> None:
        self.close()
        self._process.enter_context(tasks.worker(address.uri(), self._done))

    def close(self) -> None:
        self._process.close()
