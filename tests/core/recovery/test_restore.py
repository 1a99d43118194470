"""Recovery at startup: which state is restored, and what is logged."""

import pytest
from pamqp.commands import Basic

from amqbroker.auth.passwords import rabbit_hash
from amqbroker.auth.permissions import CONFIGURE, QUEUE, WRITE
from amqbroker.core.definitions import encoding
from amqbroker.core.recovery.restore import restore
from amqbroker.errors import DiskError
from amqbroker.management.access import users
from amqbroker.message import Entry
from amqbroker.queues.queue import Queue
from amqbroker.queues.types import CLASSIC_TYPE
from amqbroker.store.journal.journal import Journal
from amqbroker.store.recovery.replay import Problem, Recovered, RecoveredFile
from amqbroker.wire.tables import decode_table, encode_table
from tests.support.factories import Restartable, make_broker, make_message
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.store.replay import recover_from_bytes

clean_or_not = pytest.mark.parametrize("clean", [True, False], ids=["clean", "unclean"])


def test_an_empty_queue_keeps_its_id_after_a_restart() -> None:
    home = Restartable()
    old, _ = home.broker.create_queue(home.vhost, "old", True, False, 0, {})
    home.restart()
    new, _ = home.broker.create_queue(home.vhost, "new", True, False, 0, {})
    assert home.vhost.queues["old"].id == old.id
    assert new.id != old.id


@clean_or_not
def test_a_recreated_queue_does_not_recover_the_old_queues_messages(
    node: MemoryNode, ch: Channel, clean: bool
) -> None:
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"old", properties=PERSISTENT)
    ch.delete_queue("q")
    node.restart(clean=clean)
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"new", properties=PERSISTENT)
    node.restart(clean=clean)
    assert node.channel().get_bodies("q") == [b"new"]


@clean_or_not
def test_messages_published_after_a_restart_follow_the_recovered_ones(
    node: MemoryNode, ch: Channel, clean: bool
) -> None:
    """Indexes keep increasing across restarts, even after the queue was empty."""
    ch.declare_queue("q", durable=True)
    for number in range(4):
        ch.publish(b"%d" % number, key="q", properties=PERSISTENT)
        if number == 1:
            for _ in range(2):
                ch.ack(ch.must_get("q").tag)
            node.advance(1.0)
        node.restart(clean=clean)
        ch = node.channel()
    assert ch.get_bodies("q") == [b"2", b"3"]


def test_a_shared_message_acked_in_one_queue_is_recovered_in_the_other(
    node: MemoryNode, ch: Channel
) -> None:
    for queue in ("a", "b"):
        ch.declare_queue(queue, durable=True)
        ch.bind(queue, "amq.fanout")
    ch.publish(b"m", exchange="amq.fanout", properties=PERSISTENT)
    ch.ack(ch.must_get("a").tag)
    node.advance(1.0)
    node.restart(clean=False)
    ch = node.channel()
    assert (ch.get_bodies("a"), ch.get_bodies("b")) == ([], [b"m"])


def test_a_missing_vhost_definition_is_recreated_from_its_queues() -> None:
    queue = Queue(make_broker().context, 7, "q", True, False, 0, {"x-max-length": 5})
    recovered = Recovered()
    recovered.definitions[encoding.queue_key("old", "q")] = encoding.queue_value(queue)
    broker = make_broker(Journal(recovered))
    restore(broker, recovered)
    assert broker.vhosts["old"].queues["q"].arguments == {"x-max-length": 5}
    assert encoding.vhost_key("old") in broker.journal.definitions


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (encoding.queue_key("/", "q"), b"no table"),
        (encoding.queue_key("/", "q"), encode_table({"arguments": {}})),
        (encoding.queue_key("/", "q")[:3], encode_table({})),
        (encoding.vhost_key("/"), encode_table({})),
        (encoding.BINDING_KIND + b"\x01/", b""),
    ],
)
def test_an_invalid_stored_definition_stops_the_startup(key: bytes, value: bytes) -> None:
    recovered = Recovered()
    recovered.definitions[key] = value
    with pytest.raises(DiskError, match=r"^a definition in the data directory is invalid, b'"):
        restore(make_broker(Journal(recovered)), recovered)


def test_recovery_logs_the_number_of_leftover_messages_of_deleted_queues(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"1", b"2", properties=PERSISTENT)
    ch.delete_queue("q")
    node.restart(clean=False)
    node.run()
    assert "2 messages of deleted or non-durable queues are removed from disk" in node.log_lines


def damaged(*queue_ids: int) -> Recovered:
    """Return a recovery result with a damaged journal file, and one message per queue id."""
    recovered = Recovered()
    recovered.files.append(RecoveredFile(1, 100))
    recovered.files[0].blocks = 1
    recovered.problems.append(Problem("journal-000000000001", 32, "damaged"))
    for queue_id in queue_ids:
        recovered.messages[queue_id] = [Entry(make_message(b"m"), queue_id, 0)]
        recovered.next_index[queue_id] = 1
        recovered.live[queue_id] = {1: 1}
    return recovered


def test_messages_whose_queue_definition_is_damaged_go_to_lost_and_found() -> None:
    recovered = damaged(9)
    broker = make_broker(Journal(recovered, 2))
    restore(broker, recovered)
    queue = broker.vhosts["lost+found"].queues["queue-9"]
    assert (queue.id, queue.durable, queue.line.ready.count) == (9, True, 1)
    assert encoding.queue_key("lost+found", "queue-9") in broker.journal.definitions
    assert [line.text for line in broker.context.log_lines] == [
        "the definition of a queue is lost, probably in a damaged file. Its messages are now in "
        "queue 'queue-9' in vhost 'lost+found'. Give a user permissions there (amqbroker ctl "
        "set_permissions)"
    ]


def test_messages_of_deleted_queues_do_not_go_to_lost_and_found() -> None:
    recovered = damaged(9, 10, 11, 12)
    # Queue 9 predates the snapshot, which lacks it. Ids 10 and 11 belong to a deleted priority
    # queue.
    recovered.snapshot_queue_id = 10
    gone = Queue(make_broker().context, 10, "q", True, False, 0, {"x-max-priority": 1})
    recovered.superseded_definitions.append(
        (encoding.queue_key("/", "q"), encoding.queue_value(gone))
    )
    broker = make_broker(Journal(recovered, 2))
    restore(broker, recovered)
    assert list(broker.vhosts["lost+found"].queues) == ["queue-12"]
    assert broker.context.log_lines[-1].text.startswith("3 messages of deleted or")


@pytest.mark.parametrize("block", [0, 1, 2])
def test_a_queue_definition_survives_any_single_damaged_block(
    node: MemoryNode, ch: Channel, block: int
) -> None:
    node.run()
    data = node._disk.files[1]
    before = len(data)
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"m", properties=PERSISTENT)
    data = node._disk.files[1]
    starts = [at for at in range(before, len(data)) if data[at : at + 4] == b"blok"]
    assert len(starts) == 3
    flipped = bytearray(data)
    flipped[starts[block] + 30] ^= 1
    recovered = recover_from_bytes(None, [(1, bytes(flipped)), (2, b"")])
    assert recovered.problems
    broker = make_broker(Journal(recovered, 2))
    restore(broker, recovered)
    queue = broker.vhosts["/"].queues["q"]
    assert queue.line.ready.count == (0 if block == 2 else 1)


def test_a_restart_resets_the_queue_expiry_timer(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", durable=True, arguments={"x-expires": 10_000})
    node.advance(8.0)
    node.restart(clean=True)
    node.advance(8.0)
    ch = node.channel()
    assert "q" in node.vhost().queues
    node.advance(3.0)
    assert not ch.queue_exists("q")


def test_a_clean_stop_keeps_the_redelivered_flag_of_each_message(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"0", b"1", b"2", properties=PERSISTENT)
    ch.must_get("q")
    ch.nack(ch.must_get("q").tag)
    node.restart(clean=True)
    ch = node.channel()
    found = [ch.must_get("q", no_ack=True) for _ in range(3)]
    assert [(each.body, each.redelivered) for each in found] == [
        (b"0", True),
        (b"1", True),
        (b"2", False),
    ]


def test_a_durable_queue_with_only_transient_messages_is_recovered_empty(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True, auto_delete=True)
    ch.publish(b"m", key="q", properties=Basic.Properties(delivery_mode=1))
    node.restart(clean=True)
    queue = node.queue("q")
    assert (queue.auto_delete, queue.durable, queue.line.ready.count) == (True, True, 0)


def test_a_stored_hash_that_is_too_expensive_disables_password_login(node: MemoryNode) -> None:
    """An earlier version accepted the hash, so it must not prevent the startup."""
    broker = node.broker
    users.add_user(broker, "ann", rabbit_hash(b"a", b"salt"))
    ann = broker.users.users["ann"]
    ann.password_hash = "$argon2id$v=19$m=4194304,t=100,p=1$AAECAwQFBgcICQoLDA0ODw$" + "A" * 43
    broker.journal.define(encoding.user_key("ann"), encoding.user_value(ann))
    node.restart(clean=True)
    assert node.broker.users.users["ann"].password_hash is None
    node.run()
    assert any("user 'ann' cannot log in with a password" in line for line in node.log_lines)


def test_a_stored_pattern_that_is_no_longer_valid_matches_nothing(node: MemoryNode) -> None:
    """An earlier version accepted `[:alpha:]`, so it must not prevent the startup."""
    broker = node.broker
    users.add_user(broker, "ann", None)
    table = decode_table(encoding.user_value(broker.users.users["ann"]), 0)
    table["permissions"] = {"/": [".*", "[:alpha:]", "\\N{DASH}"]}
    table["topic_permissions"] = {"/": {"amq.topic": ["[:alpha:]", ".*"]}}
    broker.journal.define(encoding.user_key("ann"), encode_table(table))
    policy = {"pattern": "[:alpha:]", "apply_to": "all", "priority": 0, "definition": {}}
    broker.journal.define(encoding.policy_key("/", "p", False), encode_table(policy))
    node.restart(clean=True)
    broker = node.broker
    restored = broker.users.users["ann"]
    assert restored.has_permission(CONFIGURE, QUEUE, "a", "/")
    assert not restored.has_permission(WRITE, QUEUE, "a", "/")
    assert not restored.topic_permissions["/"]["amq.topic"].allow(WRITE, "a")
    assert broker.vhosts["/"].policies.for_queue("a", CLASSIC_TYPE) is None
    node.run()
    said = [line for line in node.log_lines if "cannot be used, and matches nothing" in line]
    assert len(said) == 4
    assert said[0].startswith("the pattern '[:alpha:]' of user 'ann' cannot be used")
