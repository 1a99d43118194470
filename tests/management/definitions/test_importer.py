"""Importing definitions: valid documents, errors with their paths, and notes."""

import pytest

from amqbroker.auth.passwords import verify
from amqbroker.management.access import vhosts
from amqbroker.management.definitions.importer import DefinitionsImport
from amqbroker.server.definitions_file import log_import
from tests.management.imports import binding, check, done
from tests.support.node import MemoryNode

# As `rabbitmqctl export_definitions` of RabbitMQ 3.10 writes it.
RABBITMQ: dict[str, object] = {
    "rabbit_version": "3.10.8",
    "users": [
        {
            "name": "ann",
            "password_hash": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR",
            "hashing_algorithm": "rabbit_password_hashing_sha256",
            "tags": ["administrator"],
            "limits": {"max-connections": 5},
        },
        {"name": "old", "password_hash": "", "tags": "monitoring, policymaker"},
    ],
    "vhosts": [
        {
            "name": "v",
            "limits": [["max-queues", 7]],
            "metadata": {"description": "", "tags": ""},
        }
    ],
    "permissions": [{"user": "ann", "vhost": "v", "configure": ".*", "write": ".*", "read": ".*"}],
    "topic_permissions": [
        {"user": "ann", "vhost": "v", "exchange": "amq.topic", "write": "^a", "read": "^b"}
    ],
    "parameters": [
        {
            "component": "operator_policy",
            "name": "o",
            "vhost": "v",
            "value": {
                "apply-to": "all",
                "definition": [["max-length", 3]],
                "pattern": "^q",
                "priority": 0,
            },
        },
        {"component": "vhost-limits", "name": "limits", "vhost": "v", "value": {"max-queues": 8}},
    ],
    "global_parameters": [{"name": "cluster_name", "value": "rabbit@here"}],
    "policies": [
        {
            "vhost": "v",
            "name": "p",
            "pattern": "^q",
            "apply-to": "queues",
            "definition": {"max-length": 5},
            "priority": 1,
        }
    ],
    "exchanges": [
        {
            "name": "x",
            "vhost": "v",
            "type": "direct",
            "durable": True,
            "auto_delete": False,
            "internal": False,
            "arguments": {},
        }
    ],
    "queues": [
        {"name": "q", "vhost": "v", "durable": True, "auto_delete": False, "arguments": {}},
        {
            "name": "strong",
            "vhost": "v",
            "durable": True,
            "auto_delete": False,
            "type": "quorum",
            "arguments": {},
        },
    ],
    "bindings": [
        {
            "source": "x",
            "vhost": "v",
            "destination": "q",
            "destination_type": "queue",
            "routing_key": "k",
            "arguments": {},
        },
        {
            "source": "amq.fanout",
            "vhost": "v",
            "destination": "x",
            "destination_type": "exchange",
            "routing_key": "",
            "arguments": {},
        },
    ],
}


def test_a_rabbitmq_export_is_imported_and_survives_a_crash() -> None:
    node = MemoryNode()
    work = done(node, RABBITMQ)
    assert work.notes == []
    assert work.failures == []
    broker = node.broker
    ann = broker.users.get("ann")
    assert ann is not None
    assert verify(ann.password_hash, b"test12")
    assert (ann.tags, ann.max_connections) == (("administrator",), 5)
    old = broker.users.get("old")
    assert old is not None
    assert (old.password_hash, old.tags) == (None, ("monitoring", "policymaker"))
    vhost = broker.vhosts["v"]
    assert vhost.max_queues == 8
    assert vhost.queues["q"].rules.max_length == 3
    assert vhost.queues["strong"].arguments == {"x-queue-type": "quorum"}
    assert vhost.bindings_to(vhost.exchanges["x"].bindings()[0].destination)[0][0] == "x"
    assert work.counts["queues"] == 2
    node.restart(clean=False)
    assert list(node.broker.vhosts["v"].queues) == ["q", "strong"]
    again = done(node, RABBITMQ)
    assert again.notes == []
    assert "queues" not in again.counts


DEEP: list[object] = []
for _ in range(200):
    DEEP = [DEEP]
WRONG: list[tuple[dict[str, object], str]] = [
    ({"queues": {}}, "queues: must be a list"),
    ({"queues": [7]}, "queues[0]: must be an object"),
    ({"vhosts": [{}]}, "vhosts[0].name: is missing"),
    ({"vhosts": [{"name": "v", "description": "x" * 5000}]}, "vhosts[0].description: the descr"),
    ({"vhosts": [{"name": "v", "tags": ["x" * 300]}]}, "vhosts[0].tags: the name of a tag has"),
    ({"users": [{"name": "u", "tags": ["x" * 300]}]}, "users[0].tags: the name of a tag has"),
    ({"queues": [{"name": "q", "vhost": ""}]}, "queues[0].vhost: there is no virtual host ''"),
    (
        {"vhosts": [{"name": "v", "limits": {"max-queues": "x"}}]},
        "vhosts[0].limits: max-queues should be a number, actually was 'x'",
    ),
    (
        {"users": [{"name": "u", "password_hash": "x"}]},
        "users[0].password_hash: invalid password hash: expected base64 of 20, 36, 48 or 68 "
        "bytes (RabbitMQ) or $argon2id$...",
    ),
    (
        {
            "users": [
                {
                    "name": "u",
                    "password_hash": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR",
                    "hashing_algorithm": "rabbit_password_hashing_md5",
                }
            ]
        },
        "users[0].hashing_algorithm: the hash uses rabbit_password_hashing_sha256, not "
        "rabbit_password_hashing_md5",
    ),
    (
        {"permissions": [{"user": "x", "vhost": "/", "configure": "", "write": "", "read": ""}]},
        "permissions[0].user: there is no user 'x'",
    ),
    (
        {
            "topic_permissions": [
                {"user": "guest", "vhost": "x", "exchange": "", "write": "", "read": ""}
            ]
        },
        "topic_permissions[0].vhost: there is no virtual host 'x'",
    ),
    (
        {
            "policies": [
                {"vhost": "/", "name": "p", "pattern": "(", "definition": {"max-length": "x"}}
            ]
        },
        "policies[0].definition: ",
    ),
    (
        {
            "policies": [
                {"vhost": "/", "name": "p", "pattern": "", "apply-to": "x", "definition": {"a": 1}}
            ]
        },
        "policies[0].apply-to: must be one of queues, ",
    ),
    (
        {
            "policies": [
                {
                    "vhost": "/",
                    "name": "p",
                    "pattern": "",
                    "priority": 2**70,
                    "definition": {"a": 1},
                }
            ]
        },
        "policies[0].priority: ",
    ),
    ({"policies": [{"vhost": "/", "name": "p", "pattern": "", "definition": {}}]}, "policies[0]"),
    (
        {"parameters": [{"vhost": "/", "component": "shovel", "name": "s", "value": DEEP}]},
        "parameters[0].value: the value is nested deeper",
    ),
    (
        {
            "parameters": [
                {
                    "vhost": "/",
                    "component": "operator_policy",
                    "name": "o",
                    "value": {"pattern": "", "definition": {"max-length": "x"}},
                }
            ]
        },
        "parameters[0].value.definition: ",
    ),
    (
        {"users": [{"name": "u", "password": "p", "password_hash": "h"}]},
        "users[0].password: cannot be combined with password_hash",
    ),
    ({"exchanges": [{"name": "x", "vhost": "/"}]}, "exchanges[0].type: is missing"),
    (
        {
            "exchanges": [
                {
                    "name": "x",
                    "vhost": "/",
                    "type": "direct",
                    "arguments": {"alternate-exchange": 1},
                }
            ]
        },
        "exchanges[0].arguments.alternate-exchange: must be a string",
    ),
    (
        {"queues": [{"name": "q", "vhost": "/", "arguments": {"x-max-length": -1}}]},
        "queues[0].arguments: x-max-length must be a whole number from 0, not -1",
    ),
    (
        {"queues": [{"name": "q", "vhost": "/", "arguments": {"x-dead-letter-exchange": 1}}]},
        "queues[0].arguments.x-dead-letter-exchange: must be a string",
    ),
    (
        {"queues": [{"name": "q", "vhost": "/", "durable": False, "type": "quorum"}]},
        "queues[0]: a quorum queue must be durable and not auto_delete",
    ),
    (
        {
            "queues": [{"name": "q", "vhost": "/"}],
            "bindings": [
                {
                    "source": "amq.headers",
                    "vhost": "/",
                    "destination": "q",
                    "destination_type": "queue",
                    "arguments": {"x-match": "none"},
                }
            ],
        },
        "bindings[0].arguments: ",
    ),
]


@pytest.mark.parametrize(("document", "problem"), WRONG, ids=lambda value: str(value)[:40])
def test_an_error_is_reported_with_its_path_and_nothing_is_imported(
    document: dict[str, object], problem: str
) -> None:
    node = MemoryNode()
    whole = {**document, "global_parameters": [{"name": "g", "value": 1}]}
    work = check(node, whole)
    assert any(found.startswith(problem) for found in work.problems), work.problems
    assert node.broker.global_parameters == {}


def test_a_document_that_is_not_an_object_is_refused() -> None:
    assert check(MemoryNode(), []).problems == [
        "definitions must be a JSON object with lists such as queues"
    ]


def test_unsupported_entries_are_reported_in_notes() -> None:
    node = MemoryNode()
    work = done(
        node,
        {
            "exchanges": [{"name": "late", "vhost": "/", "type": "x-recent-history"}],
            "queues": [
                {"name": "s", "vhost": "/", "arguments": {"x-queue-type": "log"}},
                {"name": "q", "vhost": "/", "arguments": {"x-color": "red"}},
            ],
            "bindings": [
                binding("late", "q"),
                binding("amq.direct", "s"),
                binding("amq.direct", "late", "exchange"),
                binding("", "q"),
                binding("amq.direct", "q"),
                binding("hidden", "q"),
                binding("amq.direct", "hidden"),
                binding("amq.direct", "hidden", "exchange"),
            ],
            "policies": [
                {
                    "vhost": "/",
                    "name": "ha",
                    "pattern": "",
                    "definition": {"ha-mode": "all", "federation-upstream-set": "all"},
                },
                {"vhost": "/", "name": "fed", "pattern": "", "definition": {"shards-per-node": 2}},
            ],
            "parameters": [
                {"vhost": "/", "component": "shovel", "name": "s", "value": {}},
                {"vhost": "/", "component": "mqtt", "name": "m", "value": {}},
            ],
            "vhosts": [{"name": "v", "default_queue_type": "lazy"}],
            "moons": [],
        },
    )
    assert work.notes == [
        "moons: unknown section; skipped",
        "vhosts[0]: default queue type 'lazy' is not supported; using classic",
        "parameters[0]: shovel 's' is stored but paused: Key \"src-uri\" not found in s",
        "parameters[1]: component 'mqtt' is unknown; 'm' is skipped",
        "policies[0]: ha-mode of policy 'ha' has no effect",
        "policies[1]: shards-per-node of policy 'fed' is unknown and has no effect",
        "exchanges[0]: exchange 'late' in vhost '/' has the unsupported type 'x-recent-history'; "
        "skipped with its bindings",
        "queues[0]: queue 's' in vhost '/' has the unsupported type 'log'; skipped "
        "with its bindings",
        "queues[1]: argument x-color of queue 'q' in vhost '/' is stored but has no effect",
        "bindings[5]: there is no exchange 'hidden' in vhost '/'; skipped",
        "bindings[6]: there is no queue 'hidden' in vhost '/'; skipped",
        "bindings[7]: there is no exchange 'hidden' in vhost '/'; skipped",
    ]
    assert work.counts["bindings"] == 1
    assert list(node.vhost().policies.by_name) == ["ha", "fed"]
    assert work.losses == [
        "message retention will differ: queue 's' in vhost '/': skipped because its type "
        "'log' is unsupported",
        "message retention will differ: queue 'q' in vhost '/': its source exchange 'late' "
        "does not exist; its source exchange 'hidden' does not exist",
    ]


def test_import_updates_users_but_keeps_existing_queues_and_exchanges() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.declare_exchange("x", durable=True)
    work = done(
        node,
        {
            "users": [{"name": "alice", "password": "new", "tags": ["a"]}],
            "queues": [{"name": "q", "vhost": "/", "arguments": {"x-max-length": 5}}],
            "exchanges": [{"name": "x", "vhost": "/", "type": "topic"}],
        },
    )
    assert (
        "queues[0]: queue 'q' in vhost '/' already exists with different settings; left unchanged"
        in (work.notes)
    )
    assert any(note.startswith("exchanges[0]: exchange 'x'") for note in work.notes)
    assert any("set in the configuration" in note for note in work.notes)
    alice = node.broker.users.get("alice")
    assert alice is not None
    assert verify(alice.password_hash, b"new")
    assert alice.tags == ("a",)
    assert alice.may_access_vhost("/")


def test_an_unknown_key_is_reported() -> None:
    """Otherwise a misspelled key would silently select the default."""
    work = done(
        MemoryNode(),
        {
            "queues": [{"name": "q", "vhost": "/", "autodelete": True}],
            "users": [{"name": "u", "permissions": {}}],
        },
    )
    assert work.notes == [
        "users[0]: permissions is unknown; skipped",
        "queues[0]: autodelete is unknown; skipped",
    ]


def test_import_reports_which_duplicate_wins() -> None:
    """The first wins for queues and exchanges, which are never updated, and the last for users."""
    node = MemoryNode()
    work = done(
        node,
        {
            "queues": [
                {"name": "q", "vhost": "/", "arguments": {"x-max-length": 1}},
                {"name": "q", "vhost": "other"},
                {"name": "q", "vhost": "/", "arguments": {"x-max-length": 2}},
                {"name": "q", "vhost": "/", "arguments": {"x-max-length": 1}},
            ],
            "exchanges": [
                {"name": "x", "vhost": "/", "type": "headers"},
                {"name": "x", "vhost": "/", "type": "direct"},
            ],
            "bindings": [binding("x", "q"), binding("x", "q")],
            "users": [{"name": "u", "tags": ["a"]}, {"name": "u", "tags": ["b"]}],
        },
    )
    assert work.notes == [
        "users[1]: conflicts with users[0]; the last is used",
        "exchanges[1]: conflicts with exchanges[0]; the first is used",
        "queues[2]: conflicts with queues[0]; the first is used",
    ]
    assert node.queue("q").arguments == {"x-max-length": 1}
    assert node.vhost().exchanges["x"].type_name == "headers"
    user = node.broker.users.get("u")
    assert user is not None
    assert user.tags == ("b",)
    assert (work.counts["queues"], work.counts["bindings"]) == (2, 1)


def test_null_strings_and_empty_argument_lists_select_the_defaults() -> None:
    """RabbitMQ accepts both."""
    node = MemoryNode()
    queue = {"name": "q", "vhost": "/", "arguments": []}
    done(node, {"vhosts": [{"name": "w", "description": None, "tags": None}], "queues": [queue]})
    assert node.queue("q").arguments == {}
    assert node.vhost("w").description == ""
    assert node.vhost("w").tags == ()


def test_a_single_vhost_document_needs_a_target_vhost() -> None:
    node = MemoryNode()
    document = {"queues": [{"name": "q", "durable": True}]}
    assert check(node, document).problems == ["queues[0].vhost: is missing"]
    done(node, document, "other")
    assert list(node.vhost("other").queues) == ["q"]


def test_a_vhost_deleted_after_validation_fails_only_its_own_entries() -> None:
    node = MemoryNode()
    broker = node.broker
    document = {
        "queues": [{"name": "q", "vhost": "/"}],
        "policies": [
            {"vhost": "other", "name": "p", "pattern": "", "definition": {"max-length": 1}}
        ],
    }
    work = check(node, document)
    vhosts.delete_vhost(broker, "other")
    for _ in work.apply():
        pass
    assert work.failures == ["policies[0]: Virtual host 'other' does not exist"]
    assert "q" in node.vhost().queues
    log_import(broker, work)
    assert node.node.take_log_lines()[-1].text == f"definitions: not imported: {work.failures[0]}"


def test_an_import_is_freed_one_entry_at_a_time(node: MemoryNode) -> None:
    queues = [{"name": f"q{number}", "vhost": "/"} for number in range(10)]
    importer = DefinitionsImport(node.broker, {"queues": queues})
    list(importer.check())
    list(importer.apply())
    assert {len(queues) for _ in importer.release()} == set(range(11))
    assert len(node.vhost().queues) == 10
