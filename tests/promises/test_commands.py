"""Control commands keep the parameters, defaults and executing node of every release.

Record a release with: python -m tests.promises.test_commands > tests/promises/commands-VERSION.txt
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from amqbroker import testing
from amqbroker.admin.commands.application import add_application_commands

RELEASED = sorted(Path(__file__).parent.glob("commands-*.txt"))


def command_facts() -> Iterator[str]:
    """Yield one line per fact, so that a new optional parameter changes no existing line."""
    with testing.cluster(nodes=2) as nodes:
        commands = nodes._nodes[0].environment.commands
    # Only a broker that has its own process registers stop_app and start_app.
    add_application_commands(commands, None)
    for name in commands.names():
        specs = commands[name].parameters.values()
        yield f"{name} runs on {commands[name].on.value}"
        yield f"{name} requires ({', '.join(spec.name for spec in specs if spec.is_required)})"
        for spec in specs:
            default = "" if spec.is_required else f" = {json.dumps(spec.default)}"
            yield f"{name} takes {spec.name}: {spec.type.description}{default}"


@pytest.mark.parametrize("release", RELEASED, ids=lambda file: file.stem)
def test_released_commands_are_unchanged(release: Path) -> None:
    assert not set(release.read_text().splitlines()) - set(command_facts())


if __name__ == "__main__":
    print("\n".join(command_facts()))
