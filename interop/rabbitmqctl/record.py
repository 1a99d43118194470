"""Record the output of RabbitMQ's own tools: python -m interop.rabbitmqctl.record

Runs the commands in tests/cli/rabbitmq/recorded.txt in order on a private RabbitMQ, and writes
their output and exit codes back to that file. The tests compare `amqbroker rabbitmqctl` with it.
Commands that start with `!` run only on RabbitMQ. The names of all commands are written to
known.txt.
"""

import re
import shlex
import subprocess
from pathlib import Path
from typing import Final

from interop.rabbitmq_comparison.brokers import Node, rabbitmq

FILE: Final = Path(__file__).parents[2] / "tests" / "cli" / "rabbitmq" / "recorded.txt"
NAMES: Final = FILE.with_name("known.txt")
TOOLS: Final = ("rabbitmqctl", "diagnostics", "plugins", "queues", "upgrade")
LISTED: Final = re.compile(r"^   ([a-z_]+)", re.MULTILINE)
PROMPT: Final = "$ "
ALONE: Final = "! "


def main() -> None:
    """Write the file anew."""
    lines = FILE.read_text(encoding="utf-8").splitlines()
    commands = [line for line in lines if line.startswith((PROMPT, ALONE))]
    with rabbitmq("rabbit@localhost", furnished=False) as broker:
        assert isinstance(broker.controls, Node)
        names = {name for tool in TOOLS for name in names_of(tool, broker.controls)}
        recorded = [record(command, broker.controls) for command in commands]
    NAMES.write_text("\n".join([*sorted(names), ""]), encoding="utf-8")
    FILE.write_text("".join(recorded), encoding="utf-8")
    print(f"{FILE}: {len(commands)} commands")


def names_of(tool: str, node: Node) -> list[str]:
    """The commands of a tool."""
    name = tool if tool == "rabbitmqctl" else f"rabbitmq-{tool}"
    return LISTED.findall(run(node, name, "help").stdout)


def record(command: str, node: Node) -> str:
    """A command, what it prints, and its exit code."""
    done = run(node, *shlex.split(command.removeprefix(PROMPT).removeprefix(ALONE)))
    if command.startswith(ALONE):
        return f"{command}\n"
    return f"{command}\n{done.stdout}= {done.returncode}\n"


def run(node: Node, tool: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a tool of this node's RabbitMQ."""
    return subprocess.run(
        [str(node.installed.scripts / tool), *arguments],
        cwd=FILE.parent,
        env=node.environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
    )


if __name__ == "__main__":
    main()
