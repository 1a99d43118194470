"""The edits of a delayed message's header agree with the general functions for tables."""

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.exchanges.delayed import DELAY, delay_ms
from amqbroker.queues.dead_letters.headers import ENCODED_MARKER, has_dead_letter_marker
from amqbroker.queues.delayed_exchange import delay_headers
from amqbroker.queues.delayed_exchange.delay_headers import DEADLINE_HEADER
from amqbroker.wire import properties
from amqbroker.wire.tables import encode_table

NAMES = st.sampled_from([DELAY, DEADLINE_HEADER, "x-delax", "x-delayed-untik", "", "a"])
VALUES = st.one_of(
    st.integers(-5, 1 << 33), st.sampled_from(["12", "x", 2.5, True, None, {DELAY: 1}, [DELAY]])
)
# Encoded table entries, whose names may repeat.
ENTRIES = st.lists(
    st.one_of(
        st.builds(lambda name, value: encode_table({name: value})[4:], NAMES, VALUES),
        st.sampled_from([b"\x07x-delays\x01\x02", b"\x07x-delayI\0\0\0\x09", b"\x07x-delayb\xff"]),
    ),
    max_size=5,
)
OTHERS = st.sampled_from([{}, {"content_type": "text/plain", "message_id": "x-delay"}])


@given(entries=ENTRIES, others=OTHERS, is_dead_letter=st.booleans())
def test_the_headers_are_those_of_a_general_edit(entries, others, is_dead_letter):
    header = properties.encode_header(0, others)
    assert delay_headers.requested_delay_ms(header) == delay_headers.deadline_ms(header) == 0
    assert not delay_headers.has_only_delay(header)
    marker = ENCODED_MARKER + b"V" if is_dead_letter else b""
    header = properties.with_first_entries(header, marker + b"".join(entries), [])
    assert delay_headers.requested_delay_ms(header) == delay_ms(properties.headers_of(header))
    expected = properties.with_edited_headers(header, {DELAY: -7, DEADLINE_HEADER: 1 << 41}, [])
    if is_dead_letter:
        expected = properties.with_last_entries(expected, [DELAY, DEADLINE_HEADER])
    waiting = delay_headers.with_deadline(header, 7, 1 << 41)
    assert waiting == expected
    assert has_dead_letter_marker(waiting) == is_dead_letter
    assert delay_headers.original_delay_ms(waiting) == 7
    assert delay_headers.deadline_ms(waiting) == 1 << 41
    due = properties.with_edited_headers(waiting, {}, [DEADLINE_HEADER])
    assert delay_headers.without_deadline(waiting) == due
    assert delay_headers.has_only_delay(due) == (list(properties.headers_of(due)) == [DELAY])
