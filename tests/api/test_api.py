"""The mapping from command errors to HTTP status codes."""

from amqbroker.admin.registry import CommandError
from amqbroker.api.api import refusal
from amqbroker.management.errors import BAD_ARGUMENT, REFUSED, led_elsewhere


def test_a_request_that_a_change_of_leader_interrupts_can_be_repeated():
    assert refusal(CommandError(REFUSED, led_elsewhere("q"))).status == 503


def test_other_refusals_are_the_fault_of_the_request():
    assert refusal(CommandError(REFUSED, "queue 'q' is deleted")).status == 400
    assert refusal(CommandError(BAD_ARGUMENT, "unknown state: try again")).status == 400
