"""The table of queue options is consistent."""

import pytest

from amqbroker import queue_options as table
from amqbroker.queues.rules.backoff import read_backoff
from amqbroker.queues.rules.policies import effective_value
from amqbroker.queues.types import CLASSIC_TYPE


def test_every_option_declaration_is_complete():
    for name, option in table.OPTIONS.items():
        assert option.argument_types or option.policy_noun, name
        assert option.policy_noun or not option.operator_merge_rule, name
        assert option.section in table.SECTIONS, name
        assert option.help_text.endswith("."), name
        if option.effect != table.Effect.NEVER and option.values.unit in ("milliseconds", "bytes"):
            assert option.values.unit in option.help_text, name
        if option.argument_types and option.validate_argument and option.values.choices:
            assert option.values.reason, f"{name}: an invalid choice needs an error reason"


@pytest.mark.parametrize(("declared", "from_policy"), [(2, 3), (3, 2)])
def test_backoff_follows_the_merge_rules_of_the_table(declared, from_policy):
    def retries(kind, number):
        return {
            "delayed-retry-type": kind,
            "delayed-retry-min": number,
            "delayed-retry-max": 100 * number,
            "delayed-retry-multiplier": number,
        }

    arguments = {f"x-{name}": value for name, value in retries("failed", declared).items()}
    definition = retries("returned", from_policy)
    backoff = read_backoff(arguments, definition)
    kind = "failed" if backoff.applies_to_failed else "returned"
    assert [kind, backoff.min_ms, backoff.max_ms, backoff.multiplier] == [
        effective_value(name, arguments, definition, CLASSIC_TYPE) for name in definition
    ]
