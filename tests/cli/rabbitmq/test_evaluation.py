"""The `rabbitmqctl eval` expressions used by Puppet and the Java client's tests."""

from pathlib import Path

import pika
import pytest

from amqbroker.console.client import ControlClient
from amqbroker.testing import Broker, broker
from tests.support.admin.rabbitmqctl import invoke


@pytest.mark.parametrize(
    "expression",
    [
        "rabbit_access_control:check_user_pass_login("
        'list_to_binary("guest"), list_to_binary("%s")).',
        'rabbit_auth_backend_internal:check_user_login(<<"guest">>, [{password, <<"%s">>}]).',
    ],
)
def test_eval_of_a_login_check_verifies_the_password(running: Broker, expression: str) -> None:
    right = invoke(running, "eval", expression % "guest")
    assert (right.exit_code, right.stdout) == (0, '{ok,{user,<<"guest">>,[],[]}}\n')
    wrong = invoke(running, "eval", expression % 'no"t')
    assert wrong.exit_code == 0
    assert wrong.stdout.startswith("{refused,")
    assert "invalid credentials" in wrong.stdout


def test_an_arbitrary_erlang_expression_is_refused(running: Broker) -> None:
    result = invoke(running, "eval", "1 + 1.")
    assert (result.exit_code, result.stderr) == (
        69,
        "Error:\nunsupported expression: amqbroker cannot evaluate Erlang\n",
    )


def test_eval_raises_and_clears_each_alarm_separately() -> None:
    raising = "rabbit_alarm:set_alarm({{resource_limit, %s, node()}, []})."
    clearing = "rabbit_alarm:clear_alarm({resource_limit, %s, node()})."
    with broker() as own, ControlClient(Path(own.config.data_dir)) as control:
        for expression, alarm in (
            (raising % "memory", "low on memory"),
            (raising % "disk", "low on memory & disk"),
            (raising % "disk", "low on memory & disk"),
            (clearing % "memory", "low on disk"),
            (clearing % "disk", ""),
        ):
            assert invoke(own, "eval", expression).stdout == "ok\n"
            assert (control.ask("status", {})["result"]["alarm"] or "") == alarm
        assert invoke(own, "eval", raising % "luck").exit_code == 69
        refusal = control.ask("set_alarm", {"resource": "luck", "on": True})["error"]
        assert refusal["text"] == "unknown resource 'luck': use memory or disk"


def test_eval_sets_channel_max_for_new_connections() -> None:
    expression = "application:set_env(rabbit, channel_max, %d)."
    with broker() as own:
        assert invoke(own, "eval", expression % 2).stdout == "ok\n"
        refusal = invoke(own, "eval", expression % 65_536)
        assert refusal.exit_code != 0
        assert "channel_max" in refusal.stderr
        with pika.BlockingConnection(pika.URLParameters(own.url)) as connection:
            connection.channel()
            connection.channel()
            with pytest.raises(pika.exceptions.NoFreeChannels):
                connection.channel()
