"""Publish and subscribe: a fanout exchange copies every message to each subscriber's own queue.

python examples/publish_subscribe.py        (needs: amqbroker, pika)
"""

import threading

import pika

from amqbroker.testing import broker

HEADLINES = ("it rains", "it shines", "the end")


def subscribe(url: str, name: str, ready: threading.Barrier, heard: dict[str, list[str]]) -> None:
    """Receive headlines until the last one arrives."""
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.exchange_declare("news", "fanout")
        # The broker names the queue, and deletes it when this connection closes.
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_bind(queue, "news")
        ready.wait()
        for _, _, body in channel.consume(queue, auto_ack=True):
            # A single write keeps the output of the two threads from interleaving.
            print(f"{name} hears: {body.decode()}\n", end="", flush=True)
            heard[name].append(body.decode())
            if body.decode() == HEADLINES[-1]:
                break


def main() -> None:
    """Start two subscribers, then publish to both through the exchange."""
    heard: dict[str, list[str]] = {"Ann": [], "Bob": []}
    ready = threading.Barrier(len(heard) + 1)
    with broker() as amqp:
        threads = [
            threading.Thread(target=subscribe, args=(amqp.url, name, ready, heard))
            for name in heard
        ]
        for thread in threads:
            thread.start()
        ready.wait()
        with pika.BlockingConnection(pika.URLParameters(amqp.url)) as connection:
            channel = connection.channel()
            for headline in HEADLINES:
                channel.basic_publish("news", "", headline.encode())
        for thread in threads:
            thread.join()
    assert all(tuple(each) == HEADLINES for each in heard.values()), heard


if __name__ == "__main__":
    main()
