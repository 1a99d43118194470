"""A link sends a message on its own unless its destination has accepted a similar one."""

import math

import pytest

from amqbroker.transfer.relay.screening import Screening
from amqbroker.wire.commands import Delivery
from amqbroker.wire.properties import encode_header


def message(size=5, address=b"\x01e\x01k", **properties):
    return Delivery(1, False, address, encode_header(size, properties), bytes(size))


@pytest.mark.parametrize(
    "odd",
    [
        message(6),
        message(address=b"\x01f\x01k"),
        message(user_id="u"),
        message(headers={"h": "x" * 5000}),
    ],
)
def test_a_new_kind_of_message_needs_screening_until_the_destination_has_accepted_one(odd):
    screening = Screening()
    screening.learn(message())
    assert screening.is_familiar(message(4, b"\x01e\x05other"))
    assert not screening.is_familiar(odd)
    screening.learn(odd)
    assert screening.is_familiar(odd)


@pytest.mark.parametrize("value", [math.nan, math.inf, -math.inf])
def test_a_message_with_a_non_finite_number_in_a_header_always_needs_screening(value):
    screening = Screening()
    screening.learn(message(headers={"h": value}))
    assert screening.is_familiar(message(headers={"h": 1.5}))
    assert not screening.is_familiar(message(headers={"h": value}))
