"""Large JSON documents are parsed in time slices, with the result of the standard parser."""

import json

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.commands import large_json
from amqbroker.commands.large_json import parse_json
from amqbroker.server.loop import time_slices
from amqbroker.text.json_reader import LoneSurrogateError

NAMES = st.sampled_from(["", "a", "é", '"]}', "\\"])
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | NAMES,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=12,
)


@pytest.fixture(autouse=True, scope="module")
def every_document_is_large():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(large_json, "LARGE_BYTES_MIN", 0)
        yield


def parse(text, encoding="utf-8"):
    return anyio.run(parse_json, f" {text} ".encode(encoding))


@given(VALUES, st.sampled_from([None, 1]), st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]))
def test_a_valid_document_has_its_value(value, indent, encoding):
    assert parse(json.dumps(value, indent=indent), encoding) == value


@pytest.mark.parametrize(
    "text",
    [
        *("", "[", "{", "[1", "[1,]", "[,1]", "[1 2]", "[] 1", "[}", '{"a"}', '{"a":}'),
        *('{"a":1,}', '{,"a":1}', '{"a":1 "b":2}', "{1:2}", '{"a":[{"b":}]}', '{"a":1]'),
    ],
)
def test_an_invalid_document_is_refused_with_a_position(text):
    with pytest.raises(ValueError, match=r"line 1 column \d+"):
        parse(text)


@pytest.mark.parametrize("is_escaped", [False, True])
def test_a_lone_surrogate_is_refused_but_an_emoji_is_text(is_escaped):
    def parsed(value):
        text = json.dumps([value], ensure_ascii=is_escaped)
        return anyio.run(parse_json, text.encode("utf-8", "surrogatepass"))

    assert parsed("한 😀") == ["한 😀"]
    with pytest.raises(LoneSurrogateError):
        parsed("a\ud800")


def test_other_tasks_run_between_the_elements_of_a_nested_array(monkeypatch):
    monkeypatch.setattr(time_slices, "SLICE_S", 0)
    text = json.dumps({"arguments": {"queues": [{"name": "q"}] * 50}})
    turns = []

    async def count_turns():
        while True:
            turns.append(None)
            await anyio.lowlevel.checkpoint()

    async def run():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(count_turns)
            await parse_json(text.encode())
            tasks.cancel_scope.cancel()

    anyio.run(run)
    assert len(turns) >= 50
