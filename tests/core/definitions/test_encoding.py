"""Definitions survive encoding and decoding, for any names and arguments."""

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.core.definitions import encoding
from amqbroker.exchanges.base import (
    EXCHANGE,
    QUEUE,
    Binding,
    Destination,
    Table,
    binding_identity,
)
from amqbroker.exchanges.registry import make_exchange
from amqbroker.queues.assembly import FEATURES
from amqbroker.queues.context import QueueContext
from amqbroker.queues.queue import Queue
from amqbroker.wire.tables import decode_table

# Short strings as decoded from the wire: any bytes, with surrogates for invalid UTF-8.
NAMES = st.binary(max_size=255).map(lambda raw: raw.decode("utf-8", "surrogateescape")) | st.text(
    st.characters(exclude_categories=["Cs"]), max_size=60
)
KEYS = st.text(st.characters(max_codepoint=0x2FF), max_size=8)
VALUES: st.SearchStrategy[object] = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=False)
    | st.text(st.characters(exclude_categories=["Cs"]), max_size=5)
    | st.binary(max_size=5).map(bytearray),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner, max_size=3),
    max_leaves=6,
)
TABLES: st.SearchStrategy[Table] = st.dictionaries(KEYS, VALUES, max_size=4)


@given(NAMES, NAMES)
def test_names_round_trip_through_definition_keys(vhost: str, name: str) -> None:
    for kind, key in (
        (encoding.EXCHANGE_KIND, encoding.exchange_key(vhost, name)),
        (encoding.QUEUE_KIND, encoding.queue_key(vhost, name)),
    ):
        reader = encoding.KeyReader(key)
        assert (reader.kind, reader.name(), reader.name()) == (kind, vhost, name)


@given(NAMES, NAMES, st.sampled_from([QUEUE, EXCHANGE]), NAMES, NAMES, TABLES)
def test_a_binding_round_trips_through_its_key(
    vhost: str, source: str, kind: int, destination: str, key: str, arguments: Table
) -> None:
    binding = Binding(Destination(kind, destination), key, arguments)
    raw = encoding.binding_key(vhost, source, binding)
    reader = encoding.KeyReader(raw)
    assert (reader.kind, reader.name()) == (encoding.BINDING_KIND, vhost)
    found_source, found = encoding.read_binding(reader)
    assert (found_source, found.destination, found.key) == (source, binding.destination, key)
    assert binding_identity(found.key, found.arguments) == binding_identity(key, arguments)
    assert encoding.binding_key(vhost, found_source, found) == raw, "unbound by other octets"


@given(TABLES)
def test_argument_order_does_not_change_a_bindings_key(arguments: Table) -> None:
    turned = dict(reversed(arguments.items()))
    keys = [
        encoding.binding_key("/", "x", Binding(Destination(QUEUE, "q"), "k", table))
        for table in (arguments, turned)
    ]
    assert keys[0] == keys[1]


@given(TABLES, st.booleans())
def test_queue_and_exchange_properties_round_trip_through_their_values(
    arguments: Table, auto_delete: bool
) -> None:
    queue = Queue(QueueContext(FEATURES), 2**40, "q", True, auto_delete, 0, arguments)
    table: Table = dict(decode_table(encoding.queue_value(queue), 0))
    assert (table["id"], table["auto_delete"]) == (2**40, auto_delete)
    assert binding_identity("", dict(table)) is not None
    exchange = make_exchange("x", "topic", True, auto_delete, True, arguments)
    table = dict(decode_table(encoding.exchange_value(exchange), 0))
    assert (table["type"], table["auto_delete"], table["internal"]) == ("topic", auto_delete, True)
    again = make_exchange("x", "topic", True, auto_delete, True, _table(table["arguments"]))
    assert encoding.exchange_value(again) == encoding.exchange_value(exchange)


def _table(value: object) -> Table:
    assert isinstance(value, dict)
    return value
