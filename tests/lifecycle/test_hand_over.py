"""Real clients pass jobs along while the broker is killed, and each job is done exactly once."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

import pika
import pytest
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import AMQPError

from tests.support.peer import Channel
from tests.support.polling import wait_until
from tests.support.process import BrokerProcess, broker_process

COUNT = 60
ID = "x-deduplication-header"
ONCE = {"x-message-deduplication": True}


class Workshop:
    """A publisher and a worker that reconnect to whichever broker process is running."""

    def __init__(self) -> None:
        self.process: BrokerProcess | None = None
        self.is_over = Event()
        self.published = 0

    def keep_on(self, work: str) -> None:
        """Call the method named `work` in a loop, and reconnect whenever the broker dies."""
        while not self.is_over.is_set():
            process = self.process
            if process is None:
                self.is_over.wait(0.01)
                continue
            with suppress(AMQPError, OSError):
                parameters = pika.ConnectionParameters(process.host, process.port)
                with pika.BlockingConnection(parameters) as connection:
                    channel = connection.channel()
                    channel.tx_select()
                    getattr(self, work)(channel)

    def publish(self, channel: BlockingChannel) -> None:
        """Publish all numbers in transactions of ten, and repeat a transaction until it commits."""
        while self.published < COUNT:
            for number in range(self.published, self.published + 10):
                send(channel, "in", str(number))
            channel.tx_commit()
            self.published += 10
        self.is_over.wait(0.1)

    def hand_over(self, channel: BlockingChannel) -> None:
        """Publish a result with the same id for each input, and ack it in the same transaction."""
        for method, properties, _ in channel.consume("in", inactivity_timeout=0.1):
            if self.is_over.is_set():
                return
            if method is not None:
                send(channel, "out", str(properties.headers[ID]))
                channel.basic_ack(method.delivery_tag)
                channel.tx_commit()


def send(channel: BlockingChannel, queue: str, text: str) -> None:
    properties = pika.BasicProperties(delivery_mode=2, headers={ID: text})
    channel.basic_publish("", queue, text.encode(), properties)


def ready(ch: Channel, queue: str) -> int:
    return ch.declare_queue(queue, passive=True).message_count or 0


@pytest.mark.long
def test_each_job_is_processed_exactly_once_across_broker_kills(tmp_path: Path) -> None:
    workshop = Workshop()
    with ThreadPoolExecutor(2) as pool:
        try:
            works = [pool.submit(workshop.keep_on, work) for work in ("publish", "hand_over")]
            for wanted in (COUNT // 5, COUNT // 2, COUNT):
                with broker_process(tmp_path) as process:
                    ch = process.channel()
                    for queue in ("in", "out"):
                        ch.declare_queue(queue, durable=True, arguments=ONCE)
                    workshop.process = process
                    wait_until(lambda ch=ch, wanted=wanted: ready(ch, "out") >= wanted, "work")
                    if wanted == COUNT:
                        wait_until(lambda ch=ch: ready(ch, "in") == 0, "no work is left")
                        assert sorted(map(int, ch.get_bodies("out"))) == list(range(COUNT))
                    workshop.process = None
                    process.stop(signal.SIGKILL)
        finally:
            workshop.is_over.set()
        for work in works:
            work.result()
