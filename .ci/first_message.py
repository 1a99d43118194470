"""Smoke-test an installation: start the broker, publish and get a message, and stop the broker.

Run it from outside the checkout, with the Python of an environment that has amqbroker and pika:

    python first_message.py compiled|interpreted
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pika

# Generous, because CI runs this script with a low CPU priority.
TIMEOUT_S = 300
# Other brokers may be running on this machine.
FREE_PORTS = {
    "AMQBROKER_MANAGEMENT_LISTENERS": "127.0.0.1:0",
    "AMQBROKER_MANAGEMENT_METRICS_LISTENERS": "127.0.0.1:0",
}


def wait_for_port(broker: subprocess.Popen[str]) -> int:
    """Read the broker's log until it is ready, and return its AMQP port."""
    for line in broker.stderr:
        print(line, end="")
        if match := re.search(r" ready on \S+?:(\d+)", line):
            return int(match[1])
    sys.exit("the broker exited during startup")


def round_trip(port: int) -> None:
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("hello", durable=True)
        channel.basic_publish("", "hello", b"first message", pika.BasicProperties(delivery_mode=2))
        _, _, body = channel.basic_get("hello", auto_ack=True)
    assert body == b"first message", body
    print(f"received {body!r}")


def main(build: str) -> None:
    program = Path(sys.executable).with_name("amqbroker")
    version = subprocess.check_output([program, "--version"], text=True)
    print(version, end="")
    assert f"({build})" in version, f"expected a {build} build"
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"timed out after {TIMEOUT_S} s"))
    signal.alarm(TIMEOUT_S)
    with tempfile.TemporaryDirectory() as directory:
        command = [program, "--bind", "127.0.0.1:0", "--data-dir", directory]
        environment = {**os.environ, **FREE_PORTS}
        with subprocess.Popen(
            command, env=environment, stderr=subprocess.PIPE, text=True
        ) as broker:
            try:
                round_trip(wait_for_port(broker))
                broker.terminate()
                print(broker.stderr.read(), end="")
                assert broker.wait() == 0, f"exit code {broker.returncode} after SIGTERM"
            finally:
                broker.kill()


if __name__ == "__main__":
    main(sys.argv[1])
