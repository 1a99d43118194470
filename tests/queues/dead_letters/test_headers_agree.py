"""Dead letters equal, byte for byte, those of a reference that decodes and encodes whole tables."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.message import Message
from amqbroker.queues.dead_letters import headers
from amqbroker.queues.dead_letters.headers import NO_ATTEMPTS, DeadLetterBuilder, Death
from amqbroker.wire import properties
from amqbroker.wire.addresses import encode_address, split_address
from amqbroker.wire.tables import EPOCH, decode_table, encode_table, text_or_bytes

NAMES = ["a", "ab", "", "rejected", "\udcffé"]
REASONS = ["rejected", "expired"]


def value_of(name):
    return text_or_bytes(name.encode("utf-8", "surrogateescape"))


def sized(prefix, raw):
    return prefix + len(raw).to_bytes(4, "big") + raw


def reference(message, death):
    """Return the dead letter's header, routing keys and history."""
    header = message.header
    source, key = split_address(message.address)
    cc, bcc = (
        [each for each in keys if isinstance(each, str)] if isinstance(keys, list) else []
        for keys in map((properties.headers_of(header) or {}).get, ("CC", "BCC"))
    )
    place = {"reason": death.reason, "queue": value_of(death.queue), "exchange": value_of(source)}
    expiration = properties.property_text(header, properties.EXPIRATION)
    table = {} if expiration is None else {"original-expiration": expiration}
    table |= {"count": 1, "reason": death.reason, "queue": place["queue"]}
    table |= {"time": EPOCH + timedelta(seconds=death.timestamp_s), "exchange": place["exchange"]}
    table["routing-keys"] = [value_of(key), *cc]
    history = headers.history_of(header, death.trust_publisher)
    kinds = ["last"] if history else ["last", "first"]
    added = {f"x-{kind}-death-{name}": place[name] for kind in kinds for name in place}
    for entry in history:
        old = decode_table(entry, 1)
        if (old.get("queue"), old.get("reason")) == (place["queue"], death.reason):
            count = old.get("count")
            table = old | {"count": min(count + 1, 2**63 - 1) if isinstance(count, int) else 1}
            table.pop("moved", None)
            history.remove(entry)
            break
    table["attempts"] = death.attempts
    if death.attempts == NO_ATTEMPTS:
        del table["attempts"]
    history.insert(0, b"F" + encode_table(table))
    header = properties.with_first_entries(
        properties.without_property(header, properties.EXPIRATION),
        encode_table(added)[4:] + sized(b"\x07x-deathA", b"".join(history)),
        ["x-death", *added, *([] if death.key is None else ["CC", "BCC"])],
    )
    return header, [key, *cc, *bcc] if death.key is None else [death.key], history


def is_cycle(history, name):
    for entry in history:
        table = decode_table(entry, 1)
        if name.encode("utf-8", "surrogateescape") in entry or b"rejected" in entry:
            if table.get("reason") == "rejected" or "moved" in table:
                return False
            if table.get("queue") == value_of(name):
                return True
    return False


def field(name, value):
    return encode_table({name: value})[4:]


# Fields that the broker would not write, some of which decoding and encoding changes.
ODD_FIELDS = [
    *(b"", b"\x05countb\x07", b"\x08attemptsb\x01", sized(b"\x0crouting-keysA", b"b\x01")),
    *(field("count", "many"), field("moved", True), field("queue", "a"), field("time", 1)),
    *(field("queue", bytearray(b"\xff\xc3\xa9")), field("original-expiration", b"\xff")),
]
OTHER_HEADERS = [
    *(field("CC", ["c", 1, b"\xff"]), field("CC", "c"), field("BCC", ["d"]), b"\x01ns\x00\x01"),
    *(field("x-first-death-queue", "z"), field("x-last-death-reason", "z"), field("x-death", 1)),
    *(field("x-deaths", []), field("", None), field("inner", {"CC": ["e"], "x-death": []})),
]


def published_entry(random):
    fields = [
        field("count", random.choice([1, 255, -1, 2**63 - 1])),
        field("reason", random.choice(REASONS)),
        field("queue", value_of(random.choice(NAMES))),
        b"\x04timeT" + random.choice([bytes(8), b"\xff" * 8]),
        field("exchange", "x"),
        field("routing-keys", ["k"] * random.randrange(3)),
        random.choice([b"", field("attempts", 2)]),
    ]
    for _ in range(random.randrange(3)):
        at = random.randrange(len(fields) + 1)
        fields[at : at + random.randrange(2)] = [random.choice(ODD_FIELDS)]
    return sized(b"F", b"".join(fields))


def published_message(random):
    values = [("message_id", "m"), ("expiration", "60"), ("content_type", "t"), ("priority", 1)]
    header = properties.encode_header(0, dict(random.sample(values, random.randrange(5))))
    fields = random.choices(OTHER_HEADERS, k=random.randrange(5))
    if entries := [published_entry(random) for _ in range(random.randrange(4))]:
        fields.append(sized(b"\x07x-deathA", b"".join(entries)))
    random.shuffle(fields)
    if fields:
        header = properties.with_appended_entries(header, b"".join(fields))
    return Message(1, encode_address(*random.choices(NAMES, k=2)), 0, header, b"", False)


@pytest.mark.long
@given(st.randoms(use_true_random=True))
def test_repeated_deaths_give_the_bytes_of_the_reference(random):
    builder, message = DeadLetterBuilder(), published_message(random)
    for seconds in range(8):
        queue, exchange = random.choices(NAMES, k=2)
        key, attempts = random.choice([None, "k"]), random.choice([NO_ATTEMPTS, 3])
        is_trusted = random.random() < 0.8
        death = Death(queue, random.choice(REASONS), seconds, exchange, key, is_trusted, attempts)
        header, keys, history = reference(message, death)
        letter = builder.build(message, death)
        message = letter.message
        assert (message.header, letter.keys, letter.deaths.entries) == (header, keys, history)
        assert message.address == encode_address(exchange, keys[0])
        assert letter.has_bcc == ("d" in keys)
        for name in NAMES:
            assert letter.deaths.is_cycle(name) == is_cycle(history, name)
        if random.random() < 0.1:
            message = message.with_header(headers.with_new_history(header))
