"""Importing virtual hosts, users and policies."""

import msgspec
import pytest

from amqbroker.auth.permissions import CONFIGURE, QUEUE, READ, WRITE
from amqbroker.config import Cluster
from amqbroker.management.access import vhosts
from amqbroker.management.errors import ManagementError
from tests.management.imports import check, done, losses, policy
from tests.support.default_node import hash_of
from tests.support.node import MemoryNode


def test_an_existing_vhost_keeps_its_default_queue_type_unless_one_is_given() -> None:
    node = MemoryNode()
    vhosts.update_vhost(node.broker, "/", default_queue_type="quorum")
    done(node, {"vhosts": [{"name": "/"}]})
    assert node.vhost().default_queue_type == "quorum"
    done(node, {"vhosts": [{"name": "/", "metadata": {"default_queue_type": "classic"}}]})
    assert node.vhost().default_queue_type == "classic"


def test_a_policy_without_effect_still_overrides_lower_priorities() -> None:
    """As in RabbitMQ, only the policy with the highest priority applies."""
    node = MemoryNode()
    node.channel().declare_queue("q", durable=True)
    work = done(
        node,
        {
            "policies": [
                policy("limit", "^q", {"max-length": 1}),
                policy("federation", "^q", {"federation-upstream-set": "all"}, priority=1),
            ]
        },
    )
    assert work.losses == []
    assert node.queue("q").rules.max_length != 1
    node.restart(clean=True)
    assert node.queue("q").rules.max_length != 1


def test_import_continues_after_an_invalid_pattern() -> None:
    node = MemoryNode()
    topics = {"user": "u", "vhost": "/", "exchange": "amq.topic", "write": "[", "read": ".*"}
    work = done(
        node,
        {
            "users": [{"name": "u"}],
            "permissions": [
                {"user": "u", "vhost": "/", "configure": ".*", "write": "(", "read": "^(?i)A"}
            ],
            "topic_permissions": [topics],
            "policies": [
                policy("bad", "*", {"max-length": 5}),
                policy("good", "^q", {"expires": 9}),
            ],
        },
    )
    assert [note.partition(":")[0] for note in work.notes] == [
        *("permissions[0]", "topic_permissions[0]", "policies[0]")
    ]
    assert work.notes[0] == (
        "permissions[0]: write allows nothing: invalid regular expression: missing closing "
        "parenthesis at character 1"
    )
    user = node.broker.users.users["u"]
    assert [user.has_permission(right, QUEUE, "a", "/") for right in (CONFIGURE, WRITE, READ)] == [
        *(True, False, True)
    ]
    assert not user.topic_permissions["/"]["amq.topic"].allow(WRITE, "a")
    assert list(node.vhost().policies.by_name) == ["good"]
    assert losses(work) == [
        "user 'u' in vhost '/': write allows nothing; write on topics of 'amq.topic' allows "
        "nothing",
        "policy 'bad' in vhost '/': skipped, including its max-length",
    ]


def test_ha_mode_is_not_reported_as_ineffective_in_a_cluster() -> None:
    node = MemoryNode()
    document = {"policies": [policy("p", "", {"ha-mode": "all", "ha-sync-mode": "automatic"})]}
    broker = node.broker
    assert len(check(node, document).notes) == 2
    broker.config = msgspec.structs.replace(broker.config, cluster=Cluster(name="east"))
    assert check(node, document).notes == ["policies[0]: ha-sync-mode of policy 'p' has no effect"]


def test_an_import_logs_only_actual_password_changes() -> None:
    node = MemoryNode()
    users = [
        {"name": "plain", "password": "one"},
        {"name": "hashed", "password_hash": hash_of("one")},
        {"name": "without"},
    ]
    done(node, {"users": users})
    done(node, {"users": users})
    assert not [line for line in node.log_lines if "password" in line]
    done(node, {"users": [{"name": "plain", "password": "two"}, {"name": "hashed"}]})
    assert any("'plain' has a new password" in line for line in node.log_lines)
    assert any("'hashed' no longer has a password" in line for line in node.log_lines)


def test_a_protected_vhost_stays_protected_until_a_document_says_otherwise() -> None:
    node = MemoryNode()
    metadata = {"protected_from_deletion": True, "colour": "red"}
    work = done(node, {"vhosts": [{"name": "prod", "metadata": metadata}]})
    assert work.notes == ["vhosts[0]: metadata.colour is unknown; skipped"]
    done(node, {"vhosts": [{"name": "prod"}]})
    node.restart(clean=True)
    with pytest.raises(ManagementError, match="protected from deletion"):
        vhosts.delete_vhost(node.broker, "prod")
    done(node, {"vhosts": [{"name": "prod", "metadata": {"protected_from_deletion": False}}]})
    vhosts.delete_vhost(node.broker, "prod")
    assert "prod" not in node.broker.vhosts


def test_loosely_typed_entries_are_imported() -> None:
    node = MemoryNode()
    user = {"name": "app", "password_hash": hash_of("blue"), "hashing_algorithm": "SHA256"}
    exchange = {"vhost": "/", "name": "e", "type": "topic", "internal": "false"}
    queue = {"vhost": "/", "name": "q", "arguments": {"x-queue-type": "undefined"}}
    done(node, {"users": [user], "exchanges": [exchange], "queues": [queue]})
    assert node.broker.users.get("app") is not None
    assert not node.vhost().exchanges["e"].internal
    assert node.queue("q").type.name == "classic"
    assert check(node, {"users": [user | {"hashing_algorithm": "MD5"}]}).problems
