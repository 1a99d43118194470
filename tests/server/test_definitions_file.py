"""A directory of definitions is imported file by file."""

import json

import pytest

from amqbroker.config import load
from amqbroker.management.access.users import delete_user
from amqbroker.server.definitions_file import DefinitionsError, check_file, import_file
from tests.support.node import MemoryNode

QUEUE = {"name": "q", "vhost": "shop", "durable": True}


def write(directory, **documents):
    for name, document in documents.items():
        (directory / name).write_text(json.dumps(document))
    return load(options={"definitions": {"file": str(directory)}})


def test_a_file_can_depend_on_an_earlier_one(tmp_path):
    (tmp_path / "..data").mkdir()
    (tmp_path / ".gitkeep").touch()
    config = write(tmp_path, b={"queues": [QUEUE]}, a={"vhosts": [{"name": "shop"}]})
    assert check_file(config) == ([], [])
    broker = MemoryNode().node.broker
    import_file(broker, str(tmp_path))
    assert "q" in broker.vhosts["shop"].queues


def test_an_error_names_its_file(tmp_path):
    config = write(tmp_path, a={}, b={"queues": [QUEUE]})
    (error,), _ = check_file(config)
    assert error.startswith(f"{tmp_path}/b: queues[0]")
    with pytest.raises(DefinitionsError, match=f"{tmp_path}/b: queues"):
        import_file(MemoryNode().node.broker, str(tmp_path))


@pytest.mark.parametrize("skips", [False, True])
def test_unchanged_definitions_do_not_restore_a_deleted_user_if_they_are_skipped(tmp_path, skips):
    users = [{"name": "ann", "password": "first", "tags": ""}]
    write(tmp_path, a={"users": users})
    broker = MemoryNode().node.broker
    broker.config = load(options={"definitions": {"skip_if_unchanged": skips}})
    import_file(broker, str(tmp_path))
    delete_user(broker, "ann")
    import_file(broker, str(tmp_path))
    assert (broker.users.password_hash("ann") is None) == skips
    write(tmp_path, b={"vhosts": [{"name": "shop"}]})
    import_file(broker, str(tmp_path))
    assert broker.users.password_hash("ann") is not None


def test_a_configured_user_can_have_permissions_in_an_imported_virtual_host(tmp_path):
    def config_for(vhost):
        permissions = {vhost: {"configure": ".*", "write": ".*", "read": ".*"}}
        users = [{"name": "app", "password": "secret", "permissions": permissions}]
        return load(options={"definitions": {"file": str(tmp_path)}, "users": users})

    write(tmp_path, a={"vhosts": [{"name": "shop"}]})
    assert check_file(config_for("shop")) == ([], [])
    (error,), _ = check_file(config_for("shopp"))
    assert error.startswith("users[0].permissions: unknown virtual host 'shopp'")
