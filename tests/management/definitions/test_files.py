"""A definitions file gives what its author meant, or an error with the line."""

import io
import json

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.management.definitions import files, yaml_files
from amqbroker.management.definitions.files import document_steps, read_document
from amqbroker.management.definitions.yaml_files import to_yaml


def read(text):
    return read_document(io.BytesIO(text.encode() if isinstance(text, str) else text))


@pytest.fixture(params=["CSafeLoader", "SafeLoader"])
def _either_parser(request, monkeypatch):
    monkeypatch.setattr(yaml_files, "_LOADER", getattr(yaml, request.param, yaml.SafeLoader))


either_parser = pytest.mark.usefixtures("_either_parser")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("text", ['\r\n{"users": ["Jürgen"]}\r\n', "users:\r\n- Jürgen\r\n"])
def test_a_file_may_be_utf_8_or_utf_16(encoding, text):
    assert read(text.encode(encoding)) == {"users": ["Jürgen"]}


@either_parser
@pytest.mark.parametrize(
    "text", ["1.10", "007", "404", "NO", "true", "1:30", "1e3", "2024-01-01", "a#b", "order.*", "="]
)
def test_a_field_for_text_has_the_text_as_typed(text):
    template = """
rabbit_version: V
users: [{name: V, password: V, tags: [V]}]
vhosts: [{name: V, metadata: {description: V}}]
bindings: [{routing_key: V}]
queues: [{arguments: {x-dead-letter-routing-key: V}}]
exchanges: [{arguments: {alternate-exchange: V}}]
policies: [{pattern: V, definition: {dead-letter-exchange: V}}]
parameters:
- value: {src-queue: V, dest-exchange-key: V, dest-publish-properties: {expiration: V}}
"""
    assert read(template.replace("V", text)) == yaml.safe_load(template.replace("V", f'"{text}"'))


@either_parser
@pytest.mark.parametrize(
    ("text", "value"),
    [
        *((x, x) for x in ("NO", "on", "010", "1:30", "0x1F", "1_000", "+1", ".5", "2024-01-01")),
        *((x, json.loads(x)) for x in ("10", "-0.5", "1e3", "true", "null", '"10"', '""')),
        ("!!str 10", "10"),
        ("5 #five", 5),
        ("a # comment", "a"),
    ],
)
def test_an_argument_is_a_number_only_as_json_spells_it(text, value):
    found = read(f"bindings:\n- arguments:\n    a: {text}\n")["bindings"][0]["arguments"]["a"]
    assert (found, type(found)) == (value, type(value))


def test_a_flag_may_have_any_spelling_of_yaml():
    text = "queues: [{durable: no, arguments: {x-single-active-consumer: True}}]"
    assert read(text) == yaml.safe_load(text)


@either_parser
def test_an_alias_gets_its_type_where_it_is_used():
    text = """---
x-number: &number 10
x-first: &first {name: 1, priority: *number}
x-second: &second {name: 2, pattern: *number}
policies:
  - {<<: [*first, *second], priority: 3}
  - *first
---
"""
    assert read(text)["policies"] == [
        {"name": "1", "pattern": "10", "priority": 3},
        {"name": "1", "priority": 10},
    ]


@either_parser
@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("password: #secret", "missing.*#"),
        ("password:", "missing.*#"),
        ("password: >", "missing"),
        ("password: &secret", "missing"),
        ("password: *secret", "quotes"),
        ("password: *.secret", "quotes"),
        ("password: !secret", "quotes"),
        ("password: !secret!x y", "quotes"),
        ("password: ! secret", "quotes"),
        ("password: @secret", "quotes"),
        ("password: !!int secret", "tag"),
        ("password: !!python/object:secret {}", "tag"),
        ("password: é😀 #secret", "cuts"),
        ("password: secret.  #", "cuts"),
        ("password: a: secret", "invalid YAML"),
        ("password: {secret}", "missing"),
        ("password: \u201csecret\u201d", "typographic"),
        ("password: secret\xa0", "no-break"),
        ("\xa0password: secret", "no-break"),
        ("password:\xa0secret\r\n    tags: []", "no-break"),
        ("password: null", "omit the key"),
        ("password: \x01secret", "control"),
        ("limits: {password: a,secret}", "missing"),
        ("limits: {max-channels: 100,000}", "comma"),
        ("limits: {max-channels: 1,500}", "comma"),
        ("limits: {a: #}", "#"),
        ("limits: &a [*a]", "itself"),
        ("name: secret", "twice; first at line 2"),
        ("<<: secret", "mapping"),
        pytest.param("limits: " + "[" * 5000, "nested deeper than 100", id="deep"),
        pytest.param("limits: " + "1" * 5000, "digits", id="digits"),
    ],
)
def test_a_mistake_is_refused_with_its_line_and_without_the_password(line, reason):
    with pytest.raises(ValueError, match=reason) as caught:
        read(f"users:\r\n  - name: Jürgen\r\n    {line}\r\n")
    assert "line 3" in str(caught.value)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "the file is empty"),
        (b" \n# nothing\n---\n", "the file is empty"),
        (b'{\n"users": "J\xfcrgen"}', "line 2 is not UTF-8"),
        (b"{", "invalid JSON: "),
        (b'{"queues": [{},]}', "trailing comma"),
        (b'// ours\n{"queues": []}', "Comments are not allowed: line 1"),
        (b"[]", "definitions must be a JSON object"),
        (b"<html>", "definitions must be a JSON object"),
        (b'{"queues": [],\n"queues": []}', "the key 'queues' appears twice.*line 2"),
        (b'{"queues": [\n{"a": 1, "a": 2}]}', "the key 'a' appears twice.*line 2"),
        (b"queues: []\n---\nbindings: []", "line 2: .*single document"),
    ],
)
def test_an_invalid_file_is_refused_with_a_reason(data, reason):
    with pytest.raises(ValueError, match=reason):
        read(data)


@pytest.mark.parametrize("key", ["queues", '"queues"'])
@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ('{"a": ', "}")])
def test_both_formats_have_the_same_limit_of_nesting(key, opening, closing):
    def nested(levels):
        return f"{{{key}: {opening * (levels - 1)}1{closing * (levels - 1)}}}"

    read(nested(100))
    for levels in 101, 200_000:
        with pytest.raises(ValueError, match="nested deeper than 100"):
            read(nested(levels))


@pytest.mark.long
def test_aliases_have_limits():
    lists = (f"x-{n}: &a{n} [{f'*a{n - 1}, ' * 9}]\n" for n in range(1, 20))
    with pytest.raises(ValueError, match="line 7: with their aliases"):
        read("x-0: &a0 1\n" + "".join(lists))
    with pytest.raises(ValueError, match="line 2: aliases repeat"):
        read(f"x-text: &text {'a' * 100_000}\nqueues: [{'*text, ' * 1000}]")
    common = "x-q: &q {type: quorum, arguments: {x-max-length: 5, x-overflow: reject-publish}}\n"
    queues = "".join(f"- {{<<: *q, name: q{n}}}\n" for n in range(20_000))
    assert len(read(f"{common}queues:\n{queues}")["queues"]) == 20_000


def test_an_endless_file_is_refused(monkeypatch):
    monkeypatch.setattr(files, "DEFINITIONS_BYTES_MAX", 1 << 20)
    with open("/dev/zero", "rb") as file, pytest.raises(ValueError, match="larger than 1 MiB"):
        read_document(file)


@pytest.mark.parametrize("write", [json.dumps, to_yaml])
def test_each_entry_takes_a_step(write):
    data = write({"queues": [{"name": "q"}] * 100}).encode()
    assert len(list(document_steps(data))) >= 100


TEXTS = (
    st.text()
    | st.binary().map(lambda data: data.decode("utf-8", "surrogateescape"))
    | st.text(" #:-,'\"\\\n\r\t\x85\u2028\ufeffa1")
    | st.sampled_from(["<<", "null", "~", "NO", "1.0", "1e3", "2024-01-01", "a" * 2000, "name"])
)
VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=8,
)


@given(VALUES)
def test_written_yaml_reads_back_exactly(value):
    arguments = {"a": value, "x-dead-letter-exchange": value, "x-single-active-consumer": value}
    document = {"queues": [{"name": value, "arguments": arguments}]}
    assert json.dumps(read(to_yaml(document))) == json.dumps(document)
