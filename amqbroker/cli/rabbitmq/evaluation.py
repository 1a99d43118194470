"""`rabbitmqctl eval`, limited to the expressions that known tools send.

Puppet's module checks passwords. The test suite of RabbitMQ's Java client sets and clears alarms
and changes the channel limit. These are matched as patterns; there is no Erlang interpreter.
"""

import re
from typing import Final

from amqbroker.cli.rabbitmq.command import Call, Command, ToolError, arguments
from amqbroker.console.client import EXIT_UNAVAILABLE, BrokerError, request
from amqbroker.exchanges.terms import term

PASSWORD_CHECKS: Final = (
    re.compile(
        r'\s*rabbit_access_control:check_user_pass_login\(\s*list_to_binary\("(.*)"\),'
        r'\s*list_to_binary\("(.*)"\)\s*\)\.\s*'
    ),
    re.compile(
        r'\s*rabbit_auth_backend_internal:check_user_login\(\s*<<"(.*)">>,'
        r'\s*\[\{password,\s*<<"(.*)">>\}\]\s*\)\.\s*'
    ),
)
# The patterns below match an expression from which whitespace around punctuation was removed.
SET_ALARM: Final = re.compile(
    r"rabbit_alarm:set_alarm\(\{\{resource_limit,(memory|disk),node\(\)\},\[\]\}\)\."
)
CLEAR_ALARM: Final = re.compile(
    r"rabbit_alarm:clear_alarm\(\{resource_limit,(memory|disk),node\(\)\}\)\."
)
SET_CHANNEL_MAX: Final = re.compile(r"application:set_env\(rabbit,channel_max,([0-9]{1,20})\)\.")


def _eval(_call: Call, expression: str) -> str:
    for pattern in PASSWORD_CHECKS:
        if found := pattern.fullmatch(expression):
            return _check_password(found[1], found[2])
    compact = re.sub(r"\s*([(){}\[\],.:])\s*", r"\1", expression.strip())
    if found := SET_ALARM.fullmatch(compact) or CLEAR_ALARM.fullmatch(compact):
        request("set_alarm", resource=found[1], on=found.re is SET_ALARM)
        return "ok"
    if found := SET_CHANNEL_MAX.fullmatch(compact):
        request("set_channel_max", count=int(found[1]))
        return "ok"
    raise ToolError(EXIT_UNAVAILABLE, "unsupported expression: amqbroker cannot evaluate Erlang")


def _check_password(name: str, password: str) -> str:
    user = term(name)
    try:
        request("authenticate_user", name=name, password=password)
    except BrokerError as error:
        if error.code != "bad-data":
            raise
        return f"{{refused,{user},\"user '~ts' - invalid credentials\",[{user}]}}"
    return f"{{ok,{{user,{user},[],[]}}}}"


EVAL_COMMANDS: Final = (
    Command(
        "eval", "Evaluate one of a few supported expressions.", "", _eval, *arguments("expression")
    ),
)
