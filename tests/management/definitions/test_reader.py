"""Reading and validating the entries of a JSON document."""

from amqbroker.management.definitions.reader import EntryReader


def problems_of(entry: object, *reads: tuple[str, tuple[object, ...]]) -> list[str]:
    """Call these reader methods on an entry, and return the errors."""
    problems: list[str] = []
    reader = EntryReader(entry, "queues[3]", problems)
    for method, arguments in reads:
        getattr(reader, method)(*arguments)
    return problems


def test_the_reader_returns_typed_values_and_defaults() -> None:
    entry: dict[str, object] = {
        "name": "q",
        "durable": False,
        "priority": 7,
        "arguments": {"a": 1},
        "limits": [["max-queues", 7]],
        "tags": "a, b",
        "value": None,
    }
    problems: list[str] = []
    reader = EntryReader(entry, "x", problems)
    assert reader.text("name") == "q"
    assert reader.text("vhost", "/") == "/"
    assert (reader.flag("durable", True), reader.flag("auto_delete", True)) == (False, True)
    assert (reader.number("priority", 0), reader.number("other", 3)) == (7, 3)
    assert reader.field_table("arguments") == {"a": 1}
    assert reader.pairs("limits") == {"max-queues": 7}
    assert reader.pairs("arguments") == {"a": 1}
    assert (reader.string_list("tags"), reader.string_list("other")) == (["a", "b"], [])
    assert EntryReader({"tags": ["", "a"]}, "x", problems).string_list("tags") == ["a"]
    assert reader.value("value") is None
    assert problems == []


def test_errors_include_the_path_of_the_field() -> None:
    assert problems_of([]) == ["queues[3]: must be an object"]
    assert problems_of({}, ("text", ("name",)), ("value", ("v",))) == [
        "queues[3].name: is missing",
        "queues[3].v: is missing",
    ]
    entry = {
        "name": "",
        "vhost": "é" * 128,
        "user": "\ud800",
        "durable": 1,
        "priority": True,
        "arguments": {"x-a": [2**63]},
        "limits": [["a"]],
        "tags": [1],
    }
    assert problems_of(
        entry,
        ("text", ("name",)),
        ("text", ("vhost",)),
        ("text", ("user",)),
        ("flag", ("durable", True)),
        ("number", ("priority", 0)),
        ("field_table", ("arguments",)),
        ("pairs", ("limits",)),
        ("string_list", ("tags",)),
        ("add_error", ("", "all wrong")),
    ) == [
        "queues[3].name: is empty",
        "queues[3].vhost: longer than 255 bytes",
        "queues[3].user: must be a string",
        "queues[3].durable: must be true or false",
        "queues[3].priority: must be an integer",
        "queues[3].arguments.x-a[0]: not a 64-bit integer",
        "queues[3].limits: must be an object",
        "queues[3].tags: must be a list of strings",
        "queues[3]: all wrong",
    ]
