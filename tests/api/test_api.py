"""The mapping from command errors to HTTP status codes."""

from amqbroker.api.api import to_api_error
from amqbroker.management.errors import BAD_ARGUMENT, REFUSED, ManagementError, leader_changed_error


def test_a_leader_change_maps_to_503():
    assert to_api_error(leader_changed_error("q")).status == 503


def test_other_refusals_map_to_400():
    assert to_api_error(ManagementError(REFUSED, "queue 'q' is deleted")).status == 400
    assert to_api_error(ManagementError(BAD_ARGUMENT, "unknown state: try again")).status == 400
