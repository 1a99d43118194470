"""The mapping from command errors to HTTP status codes."""

from amqbroker.api.api import to_api_error
from amqbroker.management.errors import BAD_ARGUMENT, REFUSED, ManagementError, leader_changed_error


def test_a_request_that_a_change_of_leader_interrupts_can_be_repeated():
    assert to_api_error(leader_changed_error("q")).status == 503


def test_other_refusals_are_the_fault_of_the_request():
    assert to_api_error(ManagementError(REFUSED, "queue 'q' is deleted")).status == 400
    assert to_api_error(ManagementError(BAD_ARGUMENT, "unknown state: try again")).status == 400
