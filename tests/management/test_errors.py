"""A refused request's error reaches the client of the control socket."""

import json

import anyio
import pytest

from amqbroker.commands.control import encode_error_response
from amqbroker.commands.registry import Commands, On, Result
from amqbroker.errors import precondition_failed
from amqbroker.management.errors import NOT_FOUND, ManagementError, refused_error


def test_a_handlers_error_reaches_the_caller_unchanged() -> None:

    async def refuse() -> Result:
        raise ManagementError(NOT_FOUND, "there is no user 'ann'")

    commands = Commands()
    commands.add(On.CONTROLLER, refuse, name="delete-user")
    with pytest.raises(ManagementError) as caught:
        anyio.run(commands.run, "delete-user", {})
    assert (caught.value.code, caught.value.text) == (NOT_FOUND, "there is no user 'ann'")


def test_an_error_response_has_both_the_rabbitmq_text_and_a_plain_one() -> None:
    error = refused_error(precondition_failed("{max_value_exceeded,300}", "300 is too large"))
    assert json.loads(encode_error_response(1, error))["error"] == {
        "code": "refused",
        "text": "{max_value_exceeded,300}",
        "plain": "300 is too large",
    }
