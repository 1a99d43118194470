"""An encrypted broker process: its files, its backups, and the reloading of its keys."""

import json
import signal
from pathlib import Path

import pytest
from pamqp.commands import Basic

from amqbroker.cli.control import status_rows
from amqbroker.store.encryption.keyring import key_id
from amqbroker.store.format.records import journal_name
from tests.support.admin.control import ask
from tests.support.messages import PERSISTENT
from tests.support.polling import wait_until
from tests.support.process import BrokerProcess, broker_process
from tests.support.store.keys import blocks_of, flipped, make_key

ONE, TWO = make_key(1), make_key(2)


def write_keys(file: Path, *keys: bytes) -> None:
    file.write_text("\n".join(key.hex() for key in keys))


def key_usage(process: BrokerProcess) -> dict[str, int]:
    return {key["id"]: key["bytes"] for key in ask(process, "status")["result"]["encryption_keys"]}


@pytest.mark.long
def test_no_encrypted_file_reveals_a_body_a_name_or_a_password_hash(tmp_path: Path) -> None:
    settings = {
        "encryption": {"keys": ONE.hex()},
        "memory": {"queue_bytes_max": 1 << 20},
        "store": {"journal_file_size_bytes": 1 << 16},
    }
    bodies = [b"secret body %d" % number * 2000 for number in range(60)]
    with broker_process(tmp_path / "data", **settings) as process:
        assert "result" in ask(process, "add_user", name="secret user", password="secret")
        channel = process.channel()
        channel.declare_queue("secret queue", durable=True)
        channel.declare_queue("secret transient queue")
        channel.fill("secret transient queue", *bodies)
        channel.confirm()
        for body in bodies:
            channel.publish(body, key="secret queue", properties=PERSISTENT)
        channel.expect_confirms(len(bodies))
        channel.declare_queue("secret work", durable=True)

        def has_snapshot() -> bool:
            # The snapshot is written when a journal file is deleted, so keep the journal rolling.
            channel.publish(bodies[0], key="secret work", properties=PERSISTENT)
            channel.expect(Basic.Ack)
            channel.must_get("secret work", no_ack=True)
            return (tmp_path / "data" / "definitions").exists()

        wait_until(has_snapshot, "the definitions have a snapshot")
        assert "result" in ask(process, "backup", destination=str(tmp_path / "backup"))
        assert ONE.hex() not in json.dumps(ask(process, "environment")) + "".join(process.lines)
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert {"definitions", "queues"} <= {part for path in files for part in path.parts}
    for path in files:
        content = str(path.relative_to(tmp_path)).encode() + path.read_bytes()
        assert not [word for word in (b"secret", b"argon2", b"guest", ONE) if word in content], path
    with broker_process(tmp_path / "backup", encryption={"keys": TWO.hex()}) as refused:
        assert refused.wait() == 1
        assert refused.find_log(f"key {key_id(ONE)}, which is not among the configured keys")
    with broker_process(tmp_path / "backup", **settings) as restored:
        assert restored.channel().get_bodies("secret queue") == bodies


@pytest.mark.long
def test_a_key_is_replaced_without_a_restart(tmp_path: Path) -> None:
    file = tmp_path / "keys"
    write_keys(file, ONE)
    with broker_process(tmp_path / "data", encryption={"key_command": f"cat {file}"}) as process:
        channel = process.channel()
        channel.declare_queue("q", durable=True)
        channel.fill("q", b"old", properties=PERSISTENT)
        write_keys(file, TWO)
        assert f"still needs key {key_id(ONE)}" in str(ask(process, "reload")["error"])
        write_keys(file)
        assert "found no key" in str(ask(process, "reload")["error"])
        write_keys(file, TWO, ONE)
        process.send_signal(signal.SIGHUP)
        process.expect_log(f"encrypted with key {key_id(TWO)}, not {key_id(ONE)}")
        wait_until(lambda: key_usage(process)[key_id(ONE)] == 0, "the old key is unused")
        rows = dict(status_rows(ask(process, "status")["result"]))
        assert rows["encryption"].endswith(f"key {key_id(ONE)}: 0 bytes")
        write_keys(file, TWO)
        assert ask(process, "reload")["result"]["changed"] == ["encryption.key_command"]
    with broker_process(tmp_path / "data", encryption={"key_file": str(file)}) as process:
        assert process.channel().get_bodies("q") == [b"old"]


@pytest.mark.long
def test_damaged_encrypted_data_prevents_startup_unless_on_damage_is_skip(tmp_path: Path) -> None:
    data, encryption = tmp_path / "data", {"keys": ONE.hex()}
    with broker_process(data, encryption=encryption) as process:
        channel = process.channel()
        channel.declare_queue("q", durable=True)
        channel.confirm()
        channel.publish(b"kept", key="q", properties=PERSISTENT)
        channel.expect_confirms(1)
    file = data / journal_name(1)
    content = file.read_bytes()
    file.write_bytes(flipped(content, blocks_of(content)[1][1]))
    with broker_process(data, encryption=encryption) as refused:
        assert refused.wait() == 1
        assert refused.find_log("set encryption.on_damage")
    with broker_process(data, encryption=encryption | {"on_damage": "skip"}) as process:
        wait_until(lambda: not file.exists(), "the damaged file is set aside")
        wait_until(lambda: not (data / "needs-repair").exists(), "the repair is recorded")
    with broker_process(data, encryption=encryption) as process:
        assert process.channel().get_bodies("q") == [b"kept"]


def test_a_reload_does_not_turn_encryption_on(tmp_path: Path) -> None:
    file, settings = tmp_path / "amqbroker.yaml", {"listeners": ["127.0.0.1:0"]}
    file.write_text(json.dumps(settings))
    with broker_process(tmp_path / "data", arguments=("--config", str(file))) as process:
        file.write_text(json.dumps(settings | {"encryption": {"keys": ONE.hex()}}))
        assert "amqbroker journal convert" in str(ask(process, "reload")["error"])
        assert key_usage(process) == {}
