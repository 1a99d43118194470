"""Dead-letter headers, checked against a reference model, and `x-death` sent by publishers."""

from dataclasses import dataclass, field
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pamqp.common import FieldTable, FieldValue

from amqbroker.message import Message
from amqbroker.queues.dead_letters import headers as subject
from amqbroker.queues.dead_letters.headers import (
    DeadLetter,
    DeadLetterBuilder,
    Death,
    build_dead_letter,
)
from amqbroker.wire import properties
from amqbroker.wire.addresses import has_bcc, without_bcc
from tests.support.strategies import all_tables

NOW = datetime(2024, 5, 6, 7, 8, 9, tzinfo=UTC)
SECONDS = int(NOW.timestamp())
QUEUES = st.sampled_from(["a", "b", "rejected", "queue", "é"])
REASONS = st.sampled_from(["expired", "maxlen", "rejected", "delivery_limit"])


def make_message(exchange: str = "x", key: str = "k", **values: FieldValue) -> Message:
    """Return a message with the given properties."""
    address = bytes([len(exchange.encode())]) + exchange.encode()
    address += bytes([len(key.encode())]) + key.encode()
    return Message(1, address, 0, properties.encode_header(4, values), b"body", True)


def die(
    message: Message,
    queue: str = "q",
    reason: str = "rejected",
    exchange: str = "dlx",
    key: str | None = None,
    believe: bool = False,
) -> DeadLetter:
    """Dead-letter a message at the time `NOW`."""
    return build_dead_letter(message, Death(queue, reason, SECONDS, exchange, key, believe))


def headers_of(message: Message) -> FieldTable:
    """Return a message's headers, which must exist."""
    headers = properties.headers_of(message.header)
    assert headers is not None
    return headers


def deaths_of(message: Message) -> list[FieldTable]:
    """Return the `x-death` header."""
    deaths = headers_of(message)["x-death"]
    assert isinstance(deaths, list)
    return deaths


def test_a_dead_letter_shares_the_body_and_is_addressed_to_the_dlx() -> None:
    message = make_message()
    letter = die(message)
    assert letter.message.body is message.body
    assert letter.message.address == b"\x03dlx\x01k"
    assert letter.keys == ["k"]
    assert (letter.message.persistent, letter.message.bits) == (True, 0)


def test_the_first_x_death_entry_is_encoded_as_in_rabbitmq() -> None:
    """The field types are long, longstr, timestamp and array of longstr."""
    header = die(make_message("x", "k", expiration="5")).message.header
    seconds = SECONDS.to_bytes(8, "big")
    entry = (
        b"\x13original-expirationS\0\0\0\x015"
        b"\x05countl\0\0\0\0\0\0\0\x01\x06reasonS\0\0\0\x08rejected\x05queueS\0\0\0\x01q"
        b"\x04timeT" + seconds + b"\x08exchangeS\0\0\0\x01x"
        b"\x0crouting-keysA\0\0\0\x06S\0\0\0\x01k"
    )
    array = b"F" + len(entry).to_bytes(4, "big") + entry
    assert b"\x07x-deathA" + len(array).to_bytes(4, "big") + array in header


@dataclass
class DeathHistoryModel:
    """A reference model of a message's `x-death` history."""

    deaths: list[FieldTable] = field(default_factory=list)
    first: tuple[str, str, str] | None = None

    def die(self, queue: str, reason: str, exchange: str, keys: list[str]) -> None:
        """Record one dead-lettering."""
        for death in self.deaths:
            if (death["queue"], death["reason"]) == (queue, reason):
                self.deaths.remove(death)
                death["count"] += 1
                break
        else:
            death = {
                "count": 1,
                "reason": reason,
                "queue": queue,
                "time": NOW,
                "exchange": exchange,
                "routing-keys": list(keys),
            }
        self.deaths.insert(0, death)
        self.first = self.first or (reason, queue, exchange)

    def is_cycle(self, queue: str) -> bool:
        """Return whether the message was dead-lettered from `queue`, and never rejected.

        Rejections from before that dead-lettering do not count.
        """
        for place, death in enumerate(self.deaths):
            if death["queue"] == queue:
                newer = self.deaths[: place + 1]
                return all(each["reason"] != "rejected" for each in newer)
        return False


@pytest.mark.nightly
@given(
    all_tables,
    st.lists(st.tuples(QUEUES, REASONS, st.sampled_from([None, "é", "k2"])), min_size=1),
)
def test_death_histories_match_the_reference_model(
    table: FieldTable, deaths: list[tuple[str, str, str | None]]
) -> None:
    message = make_message("x", "k", headers={**table, "CC": ["c1"]}, priority=3)
    model = DeathHistoryModel()
    exchange, keys = "x", ["k", "c1"]
    for queue, reason, key in deaths:
        model.die(queue, reason, exchange, keys)
        letter = die(message, queue, reason, f"dlx-{queue}", key)
        message = letter.message
        exchange, keys = f"dlx-{queue}", [key] if key else keys
        assert letter.keys == keys
        assert deaths_of(message) == model.deaths
        headers = headers_of(message)
        assert model.first is not None
        for name, value in zip(("reason", "queue", "exchange"), model.first, strict=True):
            assert headers[f"x-first-death-{name}"] == value
        assert headers["x-last-death-reason"] == reason
        assert headers["x-last-death-queue"] == queue
        # The generated table may contain headers that dead-lettering overwrites.
        kept = {
            name: value for name, value in table.items() if name not in headers or name[:2] != "x-"
        }
        kept.pop("CC", None)
        assert {**headers, **kept} == headers
        assert headers.get("CC") == (["c1"] if len(keys) == 2 else None)
        for target in ("a", "b", "rejected", "queue", "é", "nowhere"):
            assert letter.deaths.is_cycle(target) == model.is_cycle(target)
        assert letter.deaths.queues() == [death["queue"] for death in model.deaths]
        assert properties.priority_of(message.header) == 3
        assert not properties.check_properties(message.header) & properties.IS_PERSISTENT


FORGED = [{"queue": "a", "reason": "expired", "count": 5}, {"queue": "b"}]
VALUES = st.sampled_from(
    [
        *({}, {}, {"message_id": "1"}, {"expiration": "9"}, {"expiration": "8"}),
        *({"headers": {"CC": ["c"], "BCC": ["d"]}}, {"headers": {"CC": ["e"]}}),
        *({"headers": {"id": 1}}, {"headers": {"id": 2, "x-first-death-queue": "old"}}),
        {"headers": {"x-death": FORGED}},
        {"headers": {"x-last-death-reason": "expired", "x-death": FORGED}},
    ]
)


@pytest.mark.long
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["k", "l"]),
            VALUES,
            st.binary(max_size=3),
            st.builds(
                Death,
                st.sampled_from(["a", "b"]),
                st.sampled_from(["expired", "rejected"]),
                st.sampled_from([SECONDS, SECONDS + 1]),
                st.sampled_from(["x", ""]),
                st.sampled_from([None, "k"]),
                st.booleans(),
            ),
        )
    )
)
def test_the_caching_builder_builds_the_same_dead_letters_as_the_uncached_one(
    messages: list[tuple[str, FieldTable, bytes, Death]],
) -> None:
    maker = DeadLetterBuilder()
    for key, values, body, death in messages:
        message = make_message("x", key, **values)
        size = len(body).to_bytes(8, "big")
        message.header = message.header[:4] + size + message.header[12:]
        message.body = body
        for _ in range(2):
            made, alone = maker.build(message, death), build_dead_letter(message, death)
            for name in ("address", "header", "body", "persistent", "bits", "cost"):
                assert getattr(made.message, name) == getattr(alone.message, name)
            assert (made.keys, made.has_bcc) == (alone.keys, alone.has_bcc)
            assert made.deaths.entries == alone.deaths.entries
            # The next iteration dead-letters the result again.
            message = made.message


@pytest.mark.long
@given(all_tables.filter(lambda table: "x-death" not in table), st.booleans())
def test_x_death_from_a_publisher_is_ignored_in_any_header_order(
    table: FieldTable, mark: bool
) -> None:
    forged: FieldTable = {"x-last-death-reason": "expired"} if mark else {}
    forged["x-death"] = [{"queue": "q", "reason": "expired", "count": 7}]
    message = make_message("x", "k", headers={**forged, **table})
    if subject.has_dead_letter_marker(message.header):
        message.header = subject.demote_marker(message.header)
    assert not subject.has_dead_letter_marker(message.header)
    assert headers_of(message) == {**forged, **table}
    letter = die(message, "q", "expired")
    assert [death["count"] for death in deaths_of(letter.message)] == [1]
    assert not letter.deaths.is_cycle("other")


def test_a_death_marker_without_x_death_is_left_in_place_and_ignored() -> None:
    message = make_message("x", "k", headers={"x-last-death-reason": "expired"})
    header = subject.demote_marker(message.header)
    assert header == message.header
    assert len(deaths_of(die(message).message)) == 1


def test_republishing_a_dead_letter_resets_its_death_count() -> None:
    letter = die(make_message()).message
    assert [death["count"] for death in deaths_of(die(letter).message)] == [2]
    letter.header = subject.demote_marker(letter.header)
    assert [death["count"] for death in deaths_of(die(letter).message)] == [1]


def test_bcc_keys_route_dead_letters_but_stay_out_of_x_death() -> None:
    message = make_message("x", "k", headers={"a": 1, "BCC": ["c", 2], "b": "BCC"})
    assert has_bcc(message.header)
    shown = without_bcc(message.header)
    assert properties.headers_of(shown) == {"a": 1, "b": "BCC"}
    # The header still contains the bytes "BCC", but as a value.
    assert without_bcc(shown) is shown
    letter = die(message)
    assert (letter.keys, letter.has_bcc) == (["k", "c"], True)
    assert deaths_of(letter.message)[0]["routing-keys"] == ["k"]
    assert die(letter.message, "r").keys == ["k", "c"]
    keyed = die(message, key="l")
    assert (keyed.keys, keyed.has_bcc) == (["l"], False)
    assert "BCC" not in headers_of(keyed.message)


def test_a_trusted_x_death_keeps_counting_after_a_republish() -> None:
    letter = die(make_message()).message
    letter.header = subject.demote_marker(letter.header)
    again = die(letter, believe=True).message
    assert [death["count"] for death in deaths_of(again)] == [2]


@pytest.mark.parametrize(
    "value",
    [
        "text",
        None,
        {"queue": "q"},
        [],
        [1, "a", [{"queue": "q"}]],
        [{"queue": "q", "reason": "rejected", "count": "many"}],
        [{"queue": "q", "reason": "rejected"}],
        [{"queue": 1, "reason": None}],
        [{"queue": "a", "reason": 1, "count": 1}, {"queue": 1, "reason": "a", "count": 1}],
    ],
)
def test_malformed_trusted_x_death_entries_are_discarded(value: FieldValue) -> None:
    message = make_message("x", "k", headers={"x-death": value})
    letter = die(message, believe=True)
    (death,) = deaths_of(letter.message)
    assert (death["queue"], death["reason"], death["count"]) == ("q", "rejected", 1)
    assert not letter.deaths.is_cycle("q")


def test_a_trusted_x_death_keeps_one_entry_per_queue_and_reason() -> None:
    """Duplicate entries and entries without a count are dropped."""
    old: FieldTable = {"queue": "old", "reason": "expired", "exchange": "", "routing-keys": ["k"]}
    deaths = [{**old, "random": 1}, {**old, "random": 2}, {**old, "count": 3}, {**old, "count": 4}]
    message = make_message(headers={"x-death": [*deaths, {**old, "reason": "maxlen", "count": 5}]})
    letter = die(message, believe=True)
    assert [death["count"] for death in deaths_of(letter.message)] == [1, 3, 5]
    assert [death["count"] for death in deaths_of(die(letter.message).message)] == [2, 3, 5]


@pytest.mark.parametrize("count", [(1 << 63) - 2, (1 << 63) - 1])
def test_a_trusted_death_count_saturates_at_the_int64_maximum(count: int) -> None:
    death: FieldTable = {"queue": "q", "reason": "rejected", "count": count}
    letter = die(make_message(headers={"x-death": [death]}), believe=True)
    assert deaths_of(letter.message)[0]["count"] == (1 << 63) - 1


def test_non_utf8_names_are_preserved_in_x_death() -> None:
    message = make_message()
    message.address = b"\x02x\xff\x02k\xfe"
    letter = die(message, "q\udcfd")
    death = deaths_of(letter.message)[0]
    assert (death["queue"], death["exchange"]) == (b"q\xfd", b"x\xff")
    assert death["routing-keys"] == [b"k\xfe"]
    assert letter.message.address == b"\x03dlx\x02k\xfe"
    again = die(letter.message, "q\udcfd")
    assert deaths_of(again.message)[0]["count"] == 2


def test_an_overlong_dead_letter_routing_key_is_truncated() -> None:
    letter = die(make_message(), key="k" * 300)
    assert letter.message.address == b"\x03dlx\xff" + b"k" * 255


def test_a_routing_key_is_not_mistaken_for_an_x_death_entry() -> None:
    """The routing key contains bytes that look like the encoded fields of an `x-death` entry."""
    message = make_message("x", "\x06reasonS\0\0\0\x08rejected\x05queueS\0\0\0\x01b")
    letter = die(message, "a", "expired")
    assert letter.deaths.is_cycle("a")
    assert not letter.deaths.is_cycle("b")
