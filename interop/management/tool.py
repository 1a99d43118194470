"""Run every subcommand of Debian's `rabbitmqadmin` against amqbroker."""

import json
import subprocess
from pathlib import Path
from typing import Final

import pika

TOOL: Final = Path("/usr/bin/rabbitmqadmin")

# The arguments of each command, and a string that its output must contain.
STEPS: Final = (
    ("declare vhost name=tool", "vhost declared"),
    ("declare user name=ann password=secret tags=monitoring", "user declared"),
    ("declare permission vhost=tool user=ann configure=.* write=.* read=.*", "permission declared"),
    ("-V tool declare exchange name=x type=topic", "exchange declared"),
    ("-V tool declare queue name=q/1 durable=true", "queue declared"),
    ("-V tool declare binding source=x destination=q/1 routing_key=a.#", "binding declared"),
    (
        '-V tool declare policy name=p pattern=^q definition={"max-length":9} apply-to=queues',
        "policy declared",
    ),
    (
        '-V tool declare operator_policy name=o pattern=^q definition={"max-length":8}',
        "operator_policy declared",
    ),
    ("declare vhost_limit vhost=tool name=max-queues value=77", "vhost_limit declared"),
    (
        '-V tool declare parameter component=federation-upstream name=up value={"uri":"amqp://"}',
        "parameter declared",
    ),
    ("-V tool publish exchange=x routing_key=a.b payload=hello", "Message published"),
    ("-V tool publish exchange=x routing_key=b payload=lost", "NOT routed"),
    ("-V tool get queue=q/1", "hello"),
    ("list connections", "guest"),
    ("list channels", "guest"),
    ("-V tool list consumers", "No items"),
    ("-V tool list exchanges name type", "topic"),
    ("-V tool list queues name messages", "q/1"),
    ("-V tool list bindings source routing_key", "a.#"),
    ("list users name tags", "ann"),
    ("list vhosts name", "tool"),
    ("list permissions user vhost", "ann"),
    ("list nodes name type", "disc"),
    ("-V tool list parameters component name", "federation-upstream"),
    ("-V tool list policies name definition", "max-length"),
    ("-V tool list operator_policies name", "o"),
    ("list vhost_limits vhost value", "77"),
    ("show overview rabbitmq_version", "3."),
    ("export {directory}/definitions.json", "Exported definitions"),
    ("-V tool purge queue name=q/1", "queue purged"),
    (
        "-V tool delete binding source=x destination_type=queue destination=q/1"
        " properties_key=a.%23",
        "binding deleted",
    ),
    ("-V tool delete queue name=q/1", "queue deleted"),
    ("-V tool delete exchange name=x", "exchange deleted"),
    ("-V tool delete policy name=p", "policy deleted"),
    ("-V tool delete operator_policy name=o", "operator_policy deleted"),
    ("-V tool delete parameter component=federation-upstream name=up", "parameter deleted"),
    ("delete vhost_limit vhost=tool name=max-queues", "vhost_limit deleted"),
    ("delete permission vhost=tool user=ann", "permission deleted"),
    ("delete user name=ann", "user deleted"),
    ("delete vhost name=tool", "vhost deleted"),
    ("import {directory}/definitions.json", "Uploaded definitions"),
    ("-V tool list queues name", "q/1"),
    ("close connection name={connection}", "connection closed"),
)


def run(port: int, uri: str, directory: Path) -> list[str]:
    """Run all steps and return the failures."""
    problems = []
    parameters = pika.URLParameters(uri)
    # The connection is idle while the commands run, which takes minutes on a busy machine.
    parameters.heartbeat = 0
    with pika.BlockingConnection(parameters) as connection:
        connection.channel()
        name = _only_connection(port)
        for command, expected in STEPS:
            words = [
                word.replace("{directory}", str(directory)).replace("{connection}", name)
                for word in command.split(" ")
            ]
            done = subprocess.run(
                [str(TOOL), "-P", str(port), *words], capture_output=True, text=True, check=False
            )
            output = done.stdout + done.stderr
            if done.returncode or expected not in output:
                problems.append(f"rabbitmqadmin {command}\n    {output.strip()[-600:]}")
        try:
            connection.process_data_events(5)
        except pika.exceptions.AMQPConnectionError:
            return problems
        return [*problems, "rabbitmqadmin close connection: it is still open"]


def _only_connection(port: int) -> str:
    done = subprocess.run(
        [str(TOOL), "-P", str(port), "-f", "raw_json", "list", "connections"],
        capture_output=True,
        check=True,
    )
    (found,) = json.loads(done.stdout)
    return str(found["name"])
