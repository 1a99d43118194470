"""Importing and exporting definitions, at start-up and at run time."""

import json
import re
import threading
from pathlib import Path
from random import Random

import pytest

from amqbroker.auth.passwords import verify
from amqbroker.config import load
from amqbroker.node import Node
from amqbroker.server.definitions_file import (
    LINES_MAX,
    DefinitionsError,
    import_file,
    read_definitions,
    truncate_lines,
)
from amqbroker.store.journal.journal import Journal
from tests.support.admin.control import ask, error_of, rows
from tests.support.node import MemoryNode, core
from tests.support.process import BrokerProcess, broker_process

# The password is test12: the example of RabbitMQ's documentation.
ANN = {
    "name": "ann",
    "password_hash": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR",
    "hashing_algorithm": "rabbit_password_hashing_sha256",
    "tags": [],
}
ALL = {"configure": ".*", "write": ".*", "read": ".*"}
DOCUMENT: dict[str, object] = {
    "users": [ANN],
    "vhosts": [{"name": "v"}],
    "permissions": [{"user": "ann", "vhost": "v", **ALL}],
    "queues": [{"name": "q", "vhost": "v", "arguments": {"x-what": 1}}],
}


def exported(process: BrokerProcess) -> dict[str, list[object]]:
    """Return the exported definitions by section."""
    found: dict[str, list[object]] = {}
    for section, item in rows(process, "export_definitions"):
        found.setdefault(str(section), []).append(item)
    return found


def test_imported_definitions_survive_a_crash_and_are_exported(tmp_path: Path) -> None:
    with broker_process(tmp_path / "data") as process:
        answer = ask(process, "import_definitions", definitions=DOCUMENT)
        note = "queues[0]: argument x-what of queue 'q' in vhost 'v' is stored but has no effect"
        assert answer["result"] == {
            "imported": {"vhosts": 1, "users": 1, "permissions": 1, "queues": 1},
            "notes": [note],
            "losses": [],
        }
        process.expect_log(f"WARNING .* definitions: {re.escape(note)}")
        process.expect_log("definitions imported: 1 vhost, 1 user, 1 permission, 1 queue")
        process.end()
    with broker_process(tmp_path / "data") as again:
        peer = again.raw()
        peer.handshake("ann", "test12", "v")
        assert peer.open_channel().queue_exists("q")
        found = exported(again)
        assert found[""][0]["product_name"] == "amqbroker"
        assert ANN | {"limits": {}} in found["users"]


def test_an_invalid_document_imports_nothing(tmp_path: Path) -> None:
    with broker_process(tmp_path / "data") as process:
        queues = [
            {"name": f"q{number}", "vhost": "/", "arguments": {"x-max-length": -1}}
            for number in range(200)
        ]
        document = {**DOCUMENT, "queues": queues}
        code, text = error_of(ask(process, "import_definitions", definitions=document))
        assert code == "bad-data"
        lines = str(text).splitlines()
        assert lines[0] == "queues[0].arguments: x-max-length must be a whole number from 0, not -1"
        assert lines[-1] == "and 100 more"
        assert rows(process, "list_vhosts") == [["/"]]
        assert rows(process, "list_queues", vhost="/") == []


def test_a_strict_import_is_refused_if_retention_would_differ(tmp_path: Path) -> None:
    value = {"pattern": ".*", "definition": {"dead-letter-exchange": "d", "max-length": 9}}
    policy = {"vhost": "/", "component": "operator_policy", "name": "limits", "value": value}
    document = {"queues": [{"name": "once", "vhost": "/"}], "parameters": [policy]}
    loss = (
        "message retention will differ: queue 'once' in vhost '/': dead-letter-exchange "
        "of policy 'limits' has no effect"
    )
    with broker_process(tmp_path / "data") as process:
        answer = ask(process, "import_definitions", definitions=document, strict=True)
        assert error_of(answer) == ("bad-data", loss)
        assert rows(process, "list_queues") == []
        answer = ask(process, "import_definitions", definitions=document)
        assert answer["result"]["losses"] == [loss]
        assert rows(process, "list_queues", columns=["name"]) == [["once"]]
        process.expect_log(f"WARNING .* definitions: {re.escape(loss)}")


@pytest.mark.nightly
def test_the_configured_definitions_file_is_imported_at_every_start(tmp_path: Path) -> None:
    file = tmp_path / "definitions.json"
    file.write_text(json.dumps(DOCUMENT))
    for _ in range(2):
        with broker_process(tmp_path / "data", definitions={"file": str(file)}) as process:
            process.raw().handshake("ann", "test12", "v")
            assert process.stop() == 0
    file.write_text('{"queues": [{}]}')
    with broker_process(tmp_path / "data", definitions={"file": str(file)}) as process:
        assert process.failed
        assert process.wait() == 2
        process.expect_log(f"{file}: queues\\[0\\].name: is missing")


def test_a_definitions_file_adds_to_a_configured_user_but_undoes_nothing(tmp_path):
    file, rights = tmp_path / "definitions.json", {"configure": "", "write": "", "read": "old"}
    document = {
        "vhosts": [{"name": "/"}, {"name": "v"}],
        "users": [{"name": "app", "password": "old", "tags": "monitoring"}],
        "permissions": [{"user": "app", "vhost": name, **rights} for name in "/v"],
    }
    file.write_text(json.dumps(document))
    user = {"name": "app", "password": "new", "permissions": {"/": {"read": "new"}}}
    settings = {"definitions": {"file": str(file)}, "vhosts": [{"name": "/"}], "users": [user]}
    broker = core(Node(load(json.dumps(settings)), Journal(), None, Random(0), 0.0))
    import_file(broker, str(file))
    app = broker.users.get("app")
    assert verify(app.password_hash, b"new")
    assert app.tags == ("monitoring",)
    assert [app.permissions[name].allow("read", "old") for name in "/v"] == [False, True]


@pytest.mark.long
def test_configured_definitions_replace_the_default_user(tmp_path: Path) -> None:
    """Neither the user `guest` nor the virtual host `/` is created."""
    file, data = tmp_path / "definitions.json", tmp_path / "data"
    file.write_text('{"queues": [{"name": "q", "vhost": "/"}]}')
    with broker_process(data, definitions={"file": str(file)}) as process:
        assert process.wait() == 2
        process.expect_log("queues\\[0\\].vhost: there is no virtual host '/'")
    file.write_text(json.dumps(DOCUMENT))
    with broker_process(data, definitions={"file": str(file)}) as process:
        assert rows(process, "list_users", columns=["user"]) == [["ann"]]
        assert rows(process, "list_vhosts") == [["v"]]
        assert not process.find_log("no users exist")
        process.stop()
    file.write_text('{"vhosts": [{"name": "v"}]}')
    with broker_process(tmp_path / "other", definitions={"file": str(file)}) as process:
        process.expect_log("WARNING .* no users exist")


@pytest.mark.long
def test_the_default_user_is_created_after_a_failed_first_start(tmp_path: Path) -> None:
    with broker_process(tmp_path / "data", definitions={"file": "/nowhere"}) as process:
        assert process.wait() == 2
    with broker_process(tmp_path / "data") as process:
        process.connect()


@pytest.mark.nightly
def test_clients_are_served_during_a_large_import(tmp_path: Path) -> None:
    queues = [{"name": f"q{number}", "vhost": "/"} for number in range(20_000)]
    with broker_process(tmp_path / "data") as process:
        ch = process.channel()
        answers: list[object] = []
        thread = threading.Thread(
            target=lambda: answers.append(
                ask(process, "import_definitions", definitions={"queues": queues})
            )
        )
        thread.start()
        round_trips = 0
        while thread.is_alive():
            ch.declare_queue("ping", exclusive=True)
            round_trips += 1
        thread.join()
        assert round_trips > 10
        assert answers == [
            {
                "version": 1,
                "id": 1,
                "result": {"imported": {"queues": 20_000}, "notes": [], "losses": []},
            }
        ]
        assert len(exported(process)["queues"]) == 20_000


@pytest.mark.parametrize(
    ("text", "what"),
    [(None, "cannot be read: No such file"), ("{", "invalid JSON: "), ("[]", "object")],
)
def test_an_unreadable_or_invalid_definitions_file_is_refused(
    tmp_path: Path, text: str | None, what: str
) -> None:
    file = tmp_path / "file"
    if text is not None:
        file.write_text(text)
    with pytest.raises(DefinitionsError, match=f"{file}: .*{what}"):
        import_file(core(MemoryNode().node), str(file))


@pytest.mark.parametrize("import_links", [True, False])
def test_the_links_of_a_definitions_file_can_be_skipped(tmp_path: Path, import_links: bool) -> None:
    ends = {"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"}
    values = {"shovel": ends, "federation-upstream": {"uri": "amqp:///other"}}
    links = [{"vhost": "/", "component": c, "name": "n", "value": v} for c, v in values.items()]
    file = tmp_path / "file"
    file.write_text(json.dumps({"users": [ANN], "parameters": links}))
    config = load(options={"definitions": {"import_links": import_links}})
    broker = Node(config, Journal(), None, Random(1), 0.0).broker
    import_file(broker, str(file))
    assert broker.users.get("ann")
    assert len(broker.vhosts["/"].parameters) == (2 if import_links else 0)


def test_utf_16_definitions_are_read_and_long_reports_are_truncated(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text('{"é": 1}', encoding="utf-16")
    assert read_definitions(str(file)) == {"é": 1}
    lines = [str(number) for number in range(LINES_MAX + 5)]
    assert truncate_lines(lines)[-2:] == ["99", "and 5 more"]
    assert truncate_lines(lines[:LINES_MAX]) == lines[:LINES_MAX]
