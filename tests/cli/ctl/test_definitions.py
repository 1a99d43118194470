"""`ctl export_definitions` and `import_definitions`."""

import json
import stat
from pathlib import Path

import pika

from amqbroker.testing import Broker, broker
from tests.support.admin.ctl import invoke


def test_exported_definitions_import_into_another_broker(running: Broker, tmp_path: Path) -> None:
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        connection.channel().queue_declare("q", durable=True)
        connection.channel().queue_bind("q", "amq.topic", "a.#")
    invoke(running, "add_user", "ann", "s3cret")
    invoke(running, "set_permissions", "ann", ".*", ".*", ".*")
    file = tmp_path / "definitions.json"
    result = invoke(running, "export_definitions", str(file))
    assert result.stdout == (f"{file}: 1 vhost, 2 users, 2 permissions, 1 queue, 1 binding\n")
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    shown = json.loads(invoke(running, "export_definitions").stdout)
    assert shown == json.loads(file.read_text())
    assert shown["policies"] == []
    with broker(data_dir=str(tmp_path / "other")) as other:
        imported = invoke(other, "import_definitions", str(file))
        assert imported.exit_code == 0, imported.stderr
        assert imported.stdout == (
            "imported: 1 vhost, 2 users, 2 permissions, 1 queue, 1 binding\n"
        )
        url = f"amqp://ann:s3cret@{other.host}:{other.port}/"
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            connection.channel().queue_declare("q", passive=True)
        again = invoke(other, "import_definitions", "--json", stdin=file.read_text())
        assert json.loads(again.stdout)["imported"]["users"] == 2


def test_unsupported_entries_are_reported_on_stderr(running: Broker) -> None:
    document = {"queues": [{"name": "s", "arguments": {"x-queue-type": "log"}}]}
    result = invoke(running, "import_definitions", "-p", "/", stdin=json.dumps(document))
    assert (result.exit_code, result.stdout) == (0, "imported: nothing new\n")
    assert result.stderr == (
        "amqbroker: queues[0]: queue 's' in vhost '/' has the unsupported type 'log'; "
        "skipped with its bindings\n"
        "amqbroker: message retention will differ: queue 's' in vhost '/': skipped because "
        "its type 'log' is unsupported\n"
    )
    strict = invoke(
        running, "import_definitions", "--strict", "-p", "/", stdin=json.dumps(document)
    )
    assert (strict.exit_code, strict.stdout) == (65, "")
    assert strict.stderr == result.stderr.splitlines(keepends=True)[-1]


def test_only_an_export_for_rabbitmq_omits_and_reports_what_that_rejects(running: Broker) -> None:
    invoke(running, "set_user_limits", "guest", '{"max-publish-rate": 500, "max-channels": 9}')
    complete = invoke(running, "export_definitions")
    assert "max-publish-rate" in complete.stdout
    assert complete.stderr == ""
    adapted = invoke(running, "export_definitions", "--for-rabbitmq", "4.2.5")
    assert json.loads(adapted.stdout)["users"][0]["limits"] == {"max-channels": 9}
    assert "omitted max-publish-rate of user 'guest'" in adapted.stderr
    for version in ("4", "3.8", "new"):
        assert invoke(running, "export_definitions", "--for-rabbitmq", version).exit_code == 64


def test_a_yaml_export_is_the_same_document(running: Broker, tmp_path: Path) -> None:
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        connection.channel().queue_declare("1.10", arguments={"country": "NO", "branch": "010"})
        connection.channel().queue_bind("1.10", "amq.topic", "#")
    file = tmp_path / "definitions.yml"
    invoke(running, "export_definitions", str(file))
    assert "  routing_key: '#'\n" in file.read_text()
    exported = invoke(running, "export_definitions").stdout
    with broker(definitions={"file": file}) as other:
        assert invoke(other, "export_definitions").stdout == exported
    with broker() as other:
        assert invoke(other, "import_definitions", str(file)).exit_code == 0
        assert invoke(other, "export_definitions").stdout == exported


def test_a_utf_16_file_from_powershell_is_imported(running: Broker, tmp_path: Path) -> None:
    file = tmp_path / "definitions.json"
    file.write_text('{"vhosts": [{"name": "größe"}]}\r\n', encoding="utf-16")
    for result in (
        invoke(running, "import_definitions", str(file)),
        invoke(running, "import_definitions", stdin=file.read_bytes()),
    ):
        assert (result.exit_code, result.stdout) == (0, "imported: 1 vhost\n"), result.stderr
    assert "größe" in invoke(running, "list_vhosts").stdout


def test_invalid_definitions_exit_with_65_and_one_line_per_error(
    running: Broker, tmp_path: Path
) -> None:
    document = {"queues": [{"name": "q"}, 7]}
    result = invoke(running, "import_definitions", stdin=json.dumps(document))
    assert (result.exit_code, result.stderr) == (
        65,
        "amqbroker: queues[0].vhost: is missing\namqbroker: queues[1]: must be an object\n",
    )
    assert invoke(running, "import_definitions", stdin="{").exit_code == 65
    assert invoke(running, "import_definitions", stdin="[]").exit_code == 65
    missing = invoke(running, "import_definitions", "/nowhere")
    assert (missing.exit_code, missing.stderr) == (
        64,
        "amqbroker: /nowhere: cannot be read: No such file or directory\n",
    )
    unwritable = invoke(running, "export_definitions", str(tmp_path / "a" / "b"))
    assert unwritable.exit_code == 64
