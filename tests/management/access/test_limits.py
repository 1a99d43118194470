"""Validation of user and virtual host limits."""

import pytest

from amqbroker.management.access.limits import active_limits, checked_limits
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError

KNOWN = ("max-connections", "max-channels")


def test_any_negative_limit_means_unlimited() -> None:
    limits = {"max-connections": -7, "max-channels": 0}
    assert checked_limits("user-limits", limits, KNOWN) == {
        "max-connections": -1,
        "max-channels": 0,
    }


def test_unlimited_values_are_omitted_from_active_limits() -> None:
    assert active_limits({"max-connections": -1, "max-channels": 0}) == {"max-channels": 0}


@pytest.mark.parametrize(
    ("limits", "text"),
    [
        (
            {"max-foo": 3},
            "Unrecognised terms ['max-foo'] in user-limits: valid limits are max-connections, "
            "max-channels",
        ),
        ({"max-channels": "3"}, "max-channels should be a number, actually was '3'"),
        ({"max-channels": True}, "max-channels should be a number, actually was True"),
        ({"max-channels": 3.5}, "max-channels should be a number, actually was 3.5"),
        ({"max-channels": 2**31}, "max-channels must be at most 2147483647, not 2147483648"),
    ],
)
def test_an_invalid_limit_is_refused(limits: dict[str, object], text: str) -> None:
    with pytest.raises(ManagementError) as caught:
        checked_limits("user-limits", limits, KNOWN)
    assert (caught.value.code, caught.value.text) == (BAD_ARGUMENT, text)
