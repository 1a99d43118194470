"""The table of queue options is consistent, and the reference page matches it."""

from amqbroker import queue_options as table
from tests.queue_options_page import PAGE, render


def test_the_reference_page_is_up_to_date():
    assert PAGE.read_text("utf-8") == render(), (
        "docs/QUEUE_OPTIONS.md is stale: run `python -m tests.queue_options_page`"
    )


def test_every_option_is_complete():
    for name, option in table.OPTIONS.items():
        assert option.argument_types or option.policy_noun, name
        assert option.policy_noun or not option.operator_merge, name
        assert option.section in table.SECTIONS, name
        assert option.help_text.endswith("."), name
        if option.effect != table.NEVER and option.values.unit in ("milliseconds", "bytes"):
            assert option.values.unit in option.help_text, name
        if option.argument_types and option.validate_argument and option.values.choices:
            assert option.values.reason, f"{name}: an invalid choice needs an error reason"
