"""Tries to log in as `guest` from a non-loopback and a loopback address, and prints the results.

Must run in a network namespace in which 192.0.2.1 is a local address; see `test_on_the_machine.py`.
"""

import sys

import pika
from pika.exceptions import ProbableAuthenticationError

from amqbroker.testing import broker


def main() -> None:
    """Print one result line per address."""
    with broker(listeners=["0.0.0.0:0"]) as running:
        for host in ("192.0.2.1", "127.0.0.1"):
            try:
                pika.BlockingConnection(pika.ConnectionParameters(host, running.port)).close()
            except ProbableAuthenticationError:
                sys.stdout.write(f"{host} refused\n")
            else:
                sys.stdout.write(f"{host} let in\n")


if __name__ == "__main__":
    main()
