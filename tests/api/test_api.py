"""The mapping from command errors to HTTP status codes."""

from amqbroker.admin.registry import CommandError
from amqbroker.api.api import to_api_error
from amqbroker.management.errors import BAD_ARGUMENT, REFUSED, leader_changed_text


def test_a_request_that_a_change_of_leader_interrupts_can_be_repeated():
    assert to_api_error(CommandError(REFUSED, leader_changed_text("q"))).status == 503


def test_other_refusals_are_the_fault_of_the_request():
    assert to_api_error(CommandError(REFUSED, "queue 'q' is deleted")).status == 400
    assert to_api_error(CommandError(BAD_ARGUMENT, "unknown state: try again")).status == 400
