"""Set up a virtual host, a user, limits and a policy with `amqbroker ctl`, then inspect them.

python examples/administration.py        (needs: amqbroker, pika)
"""

import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import pika

from amqbroker.testing import broker

# Definitions exported from RabbitMQ. The import skips the stream and reports it.
EXPORTED = """{"queues": [
  {"name": "history", "vhost": "team", "durable": true, "arguments": {"x-queue-type": "stream"}},
  {"name": "invoices", "vhost": "team", "durable": true, "arguments": {"x-max-priority": 5}}
]}"""


def ctl(data_dir: str, command: str) -> str:
    """Run an `amqbroker ctl` command, echo it with its output, and return the output."""
    print(f"\n$ amqbroker ctl {command}", flush=True)
    done = subprocess.run(
        [sys.executable, "-m", "amqbroker", "ctl", "--data-dir", data_dir, *shlex.split(command)],
        capture_output=True,
        text=True,
        check=False,
    )
    print(done.stdout + done.stderr, end="", flush=True)
    return done.stdout


def main() -> None:
    """Configure an empty broker, and check that the policy limits the queue's length."""
    with tempfile.TemporaryDirectory() as home, broker(data_dir=f"{home}/data") as amqp:
        data_dir, definitions = amqp.config.data_dir, Path(home, "definitions.json")
        ctl(data_dir, "add_vhost team --description 'orders and invoices' --tags production")
        ctl(data_dir, "add_user ann s3cret")
        ctl(data_dir, "set_permissions -p team ann '^' '.*' '.*'")
        ctl(data_dir, """set_user_limits ann '{"max-connections": 20}'""")
        definitions.write_text(EXPORTED)
        ctl(data_dir, f"import_definitions {definitions}")
        ctl(
            data_dir,
            """set_policy -p team bounded '^orders' '{"max-length": 2}' --apply-to queues""",
        )
        url = f"amqp://ann:s3cret@{amqp.host}:{amqp.port}/team"
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            channel = connection.channel()
            channel.queue_declare("orders", durable=True)
            for number in range(3):
                channel.basic_publish("", "orders", f"order {number}".encode())
            ctl(data_dir, "list_connections user vhost peer_host channels state")
            listed = ctl(data_dir, "list_queues -p team name messages policy")
        peeked = ctl(data_dir, "peek -p team orders")
        ctl(data_dir, f"export_definitions {definitions}")
    assert "orders    2" in listed, "the policy limits the queue to two messages"
    assert "order 1" in peeked
    assert "order 0" not in peeked


if __name__ == "__main__":
    main()
