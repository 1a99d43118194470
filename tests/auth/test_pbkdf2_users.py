"""A user with RabbitMQ's PBKDF2 hash keeps its password wherever the hash can be verified."""

from base64 import b64decode
from hashlib import pbkdf2_hmac

import pytest
from click.testing import CliRunner

from amqbroker import __version__, cli
from amqbroker.auth.passwords import hashing_algorithm, verify
from amqbroker.core.older_nodes import first_unsupported_definition
from amqbroker.management.access import users
from amqbroker.management.definitions.export import user_item
from amqbroker.management.definitions.importer import DefinitionsImport
from amqbroker.management.definitions.rollback import Rollback, has_unreadable_hash
from amqbroker.management.errors import ManagementError
from amqbroker.migration.objects.definitions import has_unusable_hash
from tests.management.imports import check, done
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.versions import PREVIOUS_VERSION, run_version
from tests.support.default_node import PBKDF2_HASH
from tests.support.node import MemoryNode

ALGORITHM = "rabbit_password_hashing_pbkdf2_sha256"
USER = {
    "name": "app",
    "password_hash": PBKDF2_HASH,
    "hashing_algorithm": ALGORITHM,
    "tags": [],
    "limits": {},
}


@pytest.mark.long
def test_the_hash_admits_only_its_password():
    assert [verify(PBKDF2_HASH, each) for each in (b"blue river", b"blue")] == [True, False]


def test_the_user_is_imported_stored_and_exported_unchanged():
    assert not has_unusable_hash(USER)
    node = MemoryNode()
    assert done(node, {"rabbit_version": "4.4.2", "users": [USER]}).notes == []
    node.restart(clean=True)
    assert user_item(node.broker.users.get("app")) == USER


def test_an_import_does_not_wait_for_the_hash_to_compare_a_password():
    node = MemoryNode()
    done(node, {"users": [USER]})
    done(node, {"users": [{"name": "app", "password": "blue river"}]})
    assert node.broker.users.password_hash("app") != PBKDF2_HASH


def test_the_hash_is_refused_while_an_older_node_runs():
    cluster = MemoryCluster()
    run_version(cluster, "b", PREVIOUS_VERSION)
    broker = cluster.administered
    work = DefinitionsImport(broker, {"users": [USER]}, "")
    list(work.check())
    assert "runs the older version" in work.problems[0]
    for change, name in ((users.add_user, "app"), (users.change_password, "guest")):
        with pytest.raises(ManagementError, match="runs the older version"):
            change(broker, name, PBKDF2_HASH)
    run_version(cluster, "b", __version__)
    users.add_user(cluster.administered, "app", PBKDF2_HASH)


def test_the_user_keeps_older_nodes_out():
    node = MemoryNode()
    done(node, {"users": [USER]})
    stored = node.broker.journal.definitions.items()
    assert [first_unsupported_definition(stored, each) for each in (11, 12)] == ["user 'app'", ""]


@pytest.mark.parametrize(("version", "is_kept"), [((4, 3), False), ((4, 4), True)])
def test_a_rollback_names_the_algorithm_only_to_a_rabbitmq_that_has_it(version, is_kept):
    [user] = Rollback({"users": [USER]}, version).document["users"]
    assert (user["hashing_algorithm"] == ALGORITHM) is is_kept
    assert has_unreadable_hash(user, version) is not is_kept


def test_an_unknown_algorithm_in_an_export_costs_only_that_users_password():
    node = MemoryNode()
    document = {"users": [USER | {"name": "odd", "hashing_algorithm": "my_module"}, USER]}
    assert check(node, document).problems
    [note] = done(node, document | {"rabbit_version": "4.4.2"}).notes
    assert note.startswith("users[0]: the user has no password")
    assert [node.broker.users.users[name].password_hash for name in ("odd", "app")] == [
        None,
        PBKDF2_HASH,
    ]
    misspelt = USER | {"hashing_algorithm": "rabbit_password_hashing_sha265"}
    [note] = done(node, {"users": [misspelt], "rabbit_version": "3.13.7"}).notes
    assert note.startswith("users[0]: the user keeps its password")
    assert node.broker.users.users["app"].password_hash == PBKDF2_HASH


@pytest.mark.long
def test_hash_password_takes_an_algorithm():
    def printed(name):
        arguments = ["rabbitmqctl", "hash_password", "pw", "--hashing-algorithm", name]
        return CliRunner().invoke(cli.main, arguments)

    decoded = b64decode(printed("pbkdf2-sha256").stdout)
    assert decoded[16:] == pbkdf2_hmac("sha256", b"pw", decoded[:16], 600_000)
    assert hashing_algorithm(printed("SHA-512").stdout.strip()) == "rabbit_password_hashing_sha512"
    assert printed("crc32").exit_code == 64
