"""A request body cannot take much more memory than its size."""

import json
import tracemalloc
from functools import partial

import anyio
import pytest

from amqbroker.api import body_cost
from amqbroker.api.body_cost import check_cost
from amqbroker.api.http import ApiError
from amqbroker.commands.large_json import parse_json

PLENTY = 1 << 40


def is_accepted(body, free_bytes=PLENTY, *, is_definitions=False):
    try:
        anyio.run(partial(check_cost, body, free_bytes, is_definitions=is_definitions))
    except ApiError:
        return False
    return True


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(body_cost, "OBJECT_BYTES_MAX", 1000)
    monkeypatch.setattr(body_cost, "CHUNK_BYTES", 1001)


@pytest.mark.parametrize(("method", "path"), [("POST", "search/%2F"), ("POST", "definitions")])
def test_a_long_list_of_empty_lists_gets_413(api, method, path):
    assert api.ask(method, path, b'{"where": [%s[]]}' % (b"[]," * 300_000))[0] == 413


def test_only_messages_and_definitions_may_be_large(api):
    assert api.ask("PUT", "users/ann", {"password": "x", "tags": "ab," * 400_000})[0] == 413
    assert api.ask("POST", "definitions", {"comment": "a" * 2_000_000})[0] == 204
    assert api.ask("POST", "definitions", {"users": [{"tags": "ab," * 700_000}]})[0] == 413


def test_punctuation_in_a_payload_does_not_count(api):
    payload = json.dumps([{"": []}] * 100_000)
    request = {"properties": {}, "routing_key": "", "payload_encoding": "string"}
    answer = api.ask("POST", "exchanges/%2F/amq.direct/publish", {**request, "payload": payload})
    assert answer == (200, {"routed": False})


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-32-be"])
@pytest.mark.parametrize("text", ['"', "\\", '\\"[', "\u2222", "[,{"])
def test_no_string_hides_the_values_after_it_or_counts_as_values(encoding, text):
    for values, is_small in (([], True), ([[]] * 100, False)):
        body = json.dumps([text * 2001, values], ensure_ascii=False).encode(encoding)
        assert is_accepted(body) == is_small


@pytest.mark.usefixtures("small_limits")
def test_compact_definitions_are_accepted_if_they_fit_into_memory():
    queue = {"name": "q", "vhost": "/", "durable": True, "auto_delete": False, "arguments": {}}
    body = json.dumps({"queues": [queue] * 1000}, separators=(",", ":")).encode()
    assert is_accepted(body, is_definitions=True)
    assert not is_accepted(body, 5 * len(body), is_definitions=True)


@pytest.mark.long
@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize(
    "item", ["[]", "[[1]]", "{}", '{"ab":"cd"}', '"ab"', "1.5", '"\\ud83d\\ude00"']
)
def test_the_estimate_covers_what_the_parser_takes(item):
    body = f"[{','.join([item] * 60_000)}]".encode()
    anyio.run(parse_json, b"[]")
    tracemalloc.start()
    try:
        anyio.run(parse_json, body)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert not is_accepted(body, peak * 9 // 10, is_definitions=True)


@pytest.mark.usefixtures("small_limits")
def test_yaml_is_accepted_if_it_fits_into_memory():
    body = b"queues:\n" + b"- name: q\n" * 10_000
    assert is_accepted(body, is_definitions=True)
    assert not is_accepted(body, 20 * len(body), is_definitions=True)
