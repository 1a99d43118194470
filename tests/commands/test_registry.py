"""A handler's signature is the schema of its command."""

from collections.abc import Mapping, Sequence

import pytest

from amqbroker.commands.registry import Commands, On, Result
from amqbroker.management.errors import ManagementError


async def sample(
    name: str,
    count: int = 1,
    force: bool = False,
    tags: Sequence[str] = (),
    table: Mapping[str, object] | None = None,
) -> Result:
    return {}


def check(**given: object) -> dict[str, object]:
    commands = Commands()
    commands.add(On.NAMED_NODE, sample)
    return commands["sample"].check(given)


def test_command_arguments_with_their_defaults_filled_in_pass_a_second_validation() -> None:
    arguments = check(name="q")
    assert arguments == {"name": "q", "count": 1, "force": False, "tags": [], "table": None}
    assert check(**arguments) == arguments


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({}, "a string as 'name'"),
        ({"name": None}, "a string as 'name'"),
        ({"name": "q", "count": True}, "a whole number as 'count'"),
        ({"name": "q", "force": 1}, "true or false as 'force'"),
        ({"name": "q", "tags": "ab"}, "a list of strings as 'tags'"),
        ({"name": "q", "tags": [1]}, "a list of strings as 'tags'"),
        ({"name": "q", "table": []}, "an object as 'table'"),
        ({"name": "q", "self": 1}, "no argument 'self'"),
    ],
)
def test_the_error_for_a_bad_command_argument_names_it(given: dict[str, object], text: str) -> None:
    with pytest.raises(ManagementError) as caught:
        check(**given)
    assert (caught.value.code, caught.value.text) == ("bad-argument", f"sample takes {text}")
