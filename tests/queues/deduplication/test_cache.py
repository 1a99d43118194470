"""A queue with deduplication drops duplicates and nothing else."""

import random
import struct

import pytest
from pamqp.commands import Basic
from pamqp.common import FieldTable

from amqbroker.management.policies import clear_policy, set_policy
from amqbroker.queues.deduplication import cache as deduplication
from amqbroker.queues.deduplication.cache import deduplication_of
from amqbroker.queues.deduplication.message_ids import digest_of
from amqbroker.queues.rules.effective import Rules
from tests.queues.deduplication.deduplicated import HEADER, ONCE, declare, ids_of, publish
from tests.support.cases import long_after
from tests.support.disk_nodes import SmallDiskNode
from tests.support.interpreted import needs_interpreted
from tests.support.node import MemoryNode, core
from tests.support.peer import Channel


def known(node: MemoryNode, name: str = "q") -> int:
    return ids_of(node, name).count()


def replicate_ids(
    leader: deduplication.DeduplicationCache, mirror: deduplication.DeduplicationCache
) -> None:
    for records in leader.records():
        mirror.add_records(records)


def test_a_duplicate_is_confirmed_and_dropped(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    ch.confirm()
    for value in ("a", "b", "a"):
        publish(ch, value, str(value).encode())
    ch.publish(b"without", key="q")
    ch.publish(b"without", key="q")
    ch.expect_confirms(5)
    assert ch.get_bodies("q") == [b"a", b"b", b"without", b"without"]
    publish(ch, "a")
    ch.expect_confirms(6, first=6)
    assert ch.get("q") is None
    assert ids_of(node).dropped_count == 2


def test_the_confirm_of_a_duplicate_waits_until_the_original_is_durable(
    ch: Channel, node: MemoryNode
) -> None:
    declare(ch)
    ch.confirm()
    node.disk_is_slow = True
    publish(ch, 1)
    publish(ch, 1)
    assert ch.peer.next_item(ch.number, 0) is None
    node.disk_is_slow = False
    node.run()
    ch.expect_confirms(2)


def test_values_of_different_types_are_different_ids(ch: Channel) -> None:
    declare(ch)
    for value in (1, "1", True, 1.0, [1], {"a": 1}, bytearray(b"\xff"), 1):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 7


def test_an_id_expires_after_the_cache_ttl(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    publish(ch, "a")
    node.advance(9)
    publish(ch, "a")
    node.advance(0.9)
    publish(ch, "b")
    node.advance(0.2)
    publish(ch, "a")
    assert len(ch.get_bodies("q")) == 3
    node.advance(20)
    assert known(node) == 0
    assert node.broker.timers.next_deadline() is None


def test_the_id_of_a_nacked_message_is_not_cached(ch: Channel) -> None:
    declare(ch, **{"x-max-length": 1, "x-overflow": "reject-publish"})
    ch.confirm()
    publish(ch, 1, b"1")
    publish(ch, 2, b"2")
    ch.expect(Basic.Ack)
    assert ch.expect(Basic.Nack).delivery_tag == 2
    assert ch.get_bodies("q") == [b"1"]
    publish(ch, 2, b"2")
    ch.expect(Basic.Ack)
    assert ch.get_bodies("q") == [b"2"]


def test_dead_letters_bypass_deduplication(ch: Channel) -> None:
    """A dead letter returns to its original queue, which has already cached the message's id."""
    ch.declare_queue("dead", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "back"})
    ch.declare_exchange("back", "fanout")
    declare(ch, **{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
    ch.bind("q", "back")
    publish(ch, 1)
    ch.reject(ch.must_get("q").tag, requeue=False)
    assert "x-death" in ch.must_get("q").properties.headers
    publish(ch, 1)
    assert ch.get("q") is None


def test_a_full_cache_evicts_the_oldest_ids(ch: Channel, node: MemoryNode) -> None:
    declare(ch, **{"x-cache-size": 2})
    for value in (1, 2, 3, 3):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 3
    publish(ch, 1)
    publish(ch, 3)
    assert len(ch.get_bodies("q")) == 1
    assert sum("limit of 2 deduplication ids" in line for line in node.log_lines) == 1


@pytest.mark.parametrize("clean", [True, False])
def test_deduplication_ids_survive_a_restart(ch: Channel, node: MemoryNode, clean: bool) -> None:
    declare(ch)
    ch.declare_queue("transient", arguments=ONCE)
    for value in range(5):
        publish(ch, value)
        node.advance(1)
    publish(ch, "transient", mode=1)
    assert len(ch.get_bodies("q")) == 6
    node.advance(0.1)
    node.restart(clean=clean)
    ch = node.channel()
    assert known(node) == 5
    for value in range(5):
        publish(ch, value)
    # The id of a transient message is lost with the message, so a resend is accepted.
    publish(ch, "transient", mode=1)
    assert len(ch.get_bodies("q")) == 1
    node.advance(6)
    publish(ch, 0)
    publish(ch, 4)
    assert len(ch.get_bodies("q")) == 1


@needs_interpreted
def test_merged_id_records_survive_a_restart_and_expire(
    ch: Channel, node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deduplication, "MERGE_COUNT", 4)
    declare(ch)
    for value in range(20):
        publish(ch, value, mode=1 + value % 3 // 2)
        ch.sync("q")
    entries = ids_of(node).entries()
    assert 5 <= len(entries) <= 12
    node.advance(1)
    for value in range(20):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 20
    node.advance(0.1)
    node.restart(clean=False)
    ch = node.channel()
    for value in range(20):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 14
    node.advance(20)
    assert known(node) == 0
    assert node.broker.journal.logs[-node.queue("q").id].live == {}


def test_a_policy_turns_deduplication_on_and_off(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("q", durable=True)
    publish(ch, 1)
    broker = node.broker
    for _ in range(2):
        set_policy(broker, "/", "once", "q", {"message-deduplication": True})
        node.run()
        assert known(node) == 0
        publish(ch, 1)
        publish(ch, 1)
        node.restart(clean=False)
        broker = node.broker
        ch = node.channel()
        publish(ch, 1)
        clear_policy(broker, "/", "once")
        node.run()
        assert deduplication_of(node.queue("q")) is None
        node.restart(clean=False)
        broker = node.broker
        ch = node.channel()
    publish(ch, 1)
    assert len(ch.get_bodies("q")) == 4


@pytest.mark.parametrize("restarts_while_off", [False, True])
@pytest.mark.parametrize("clean", [False, True])
def test_turning_deduplication_off_discards_the_cached_ids(
    ch: Channel, node: MemoryNode, clean: bool, restarts_while_off: bool
) -> None:
    ch.declare_queue("q", durable=True)
    set_policy(node.broker, "/", "once", "q", {"message-deduplication": True})
    for number in range(3):
        publish(ch, number)
    clear_policy(node.broker, "/", "once")
    if restarts_while_off:
        node.run()
        node.restart(clean=clean)
        ch = node.channel()
    set_policy(node.broker, "/", "once", "q", {"message-deduplication": True})
    publish(ch, 3)
    node.restart(clean=clean)
    ch = node.channel()
    ch.get_bodies("q")
    for number in range(4):
        publish(ch, number, b"%d" % number)
    assert ch.get_bodies("q") == [b"0", b"1", b"2"]


def test_deleting_a_queue_closes_the_id_log_left_by_a_cleared_policy(
    ch: Channel, node: MemoryNode
) -> None:
    ch.declare_queue("q", durable=True)
    set_policy(node.broker, "/", "once", "q", {"message-deduplication": True})
    publish(ch, 1)
    clear_policy(node.broker, "/", "once")
    ch.delete_queue("q")
    assert node.broker.journal.logs == {}


def test_changing_the_deduplication_header_clears_the_cache(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    publish(ch, 1)
    queue = node.queue("q")
    queue.set_rules(Rules({**ONCE, HEADER: "id"}))
    publish(ch, 1)
    for _ in range(2):
        ch.publish(key="q", headers={"id": 1})
    assert len(ch.get_bodies("q")) == 3


def test_deleting_a_queue_discards_its_deduplication_ids(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    publish(ch, 1)
    ch.delete_queue("q")
    declare(ch)
    publish(ch, 1)
    assert len(ch.get_bodies("q")) == 1
    node.restart(clean=False)
    assert known(node) == 1
    assert len(node.broker.journal.logs) == 2


def test_a_cleared_cache_accepts_a_known_id_again(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    publish(ch, 1)
    found = ids_of(node)
    found.clear()
    publish(ch, 1)
    assert len(ch.get_bodies("q")) == 2


def test_all_priorities_share_one_deduplication_cache(ch: Channel, node: MemoryNode) -> None:
    declare(ch, **{"x-max-priority": 3})
    for priority in (3, 0, 3):
        ch.publish(key="q", properties=Basic.Properties(headers={HEADER: 1}, priority=priority))
    assert len(ch.get_bodies("q")) == 1
    found = ids_of(node)
    found.remove_range(3, 0, 10)
    ch.publish(key="q", properties=Basic.Properties(headers={HEADER: 1}))
    assert len(ch.get_bodies("q")) == 1


def test_a_transient_queue_removes_ids_by_index_range(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("q", arguments=ONCE)
    for value in range(4):
        publish(ch, value)
    found = ids_of(node)
    found.remove_range(0, 1, 2)
    assert known(node) == 2


def test_removed_ids_stay_removed_after_a_crash(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    for value in range(6):
        publish(ch, value)
    found = ids_of(node)
    found.remove_range(0, 2, 3)
    node.advance(0.1)
    node.restart(clean=False)
    ch = node.channel()
    ch.purge("q")
    for value in range(6):
        publish(ch, value, b"%d" % value)
    assert ch.get_bodies("q") == [b"2", b"3"]


def test_removing_ids_on_a_full_disk_loses_no_other_id_in_a_crash() -> None:
    """The removed deduplication ids share a journal record with the ids that must remain."""
    node = SmallDiskNode()
    ch = node.channel()
    declare(ch)
    with ch.peer.one_write():
        for value in range(6):
            publish(ch, value)
    node.advance(0.1)
    # Only records that free space still fit.
    node.leave_room(100)
    found = ids_of(node)
    found.remove_range(0, 2, 3)
    node.advance(5)
    node.folder.disk.crash()
    node.restart(clean=False)
    assert known(node) == 6


def test_a_mirror_stores_the_ids_that_its_leader_sends(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    declare(ch, "copy")
    for value in range(3):
        publish(ch, value)
    publish(ch, 1, key="copy")
    leader, mirror = ids_of(node), ids_of(node, "copy")
    replicate_ids(leader, mirror)
    node.run()
    node.restart(clean=False)
    ch = node.channel()
    assert known(node, "copy") == 3
    publish(ch, 2, key="copy")
    assert len(ch.get_bodies("copy")) == 1


@pytest.mark.parametrize("has_told_all", [True, False])
def test_a_completed_sync_replaces_the_mirrors_ids_with_the_leaders(
    ch: Channel, node: MemoryNode, has_told_all: bool
) -> None:
    """If the sync is aborted instead, the mirror keeps its own deduplication ids."""
    declare(ch)
    declare(ch, "copy")
    publish(ch, 1)
    for value in (1, 2):
        publish(ch, value, key="copy")
    leader, mirror = ids_of(node), ids_of(node, "copy")
    mirror.begin_sync()
    replicate_ids(leader, mirror)
    if has_told_all:
        mirror.finish_sync()
    mirror.abort_sync()
    node.run()
    for _ in range(2):
        assert known(node, "copy") == (1 if has_told_all else 2)
        node.restart(clean=False)


def test_a_second_sync_in_one_turn_discards_the_previous_leaders_ids(
    ch: Channel, node: MemoryNode
) -> None:
    """The new leader may not have the messages that those deduplication ids belong to."""
    declare(ch)
    declare(ch, "copy")
    publish(ch, 1)
    leader, mirror = ids_of(node), ids_of(node, "copy")
    replicate_ids(leader, mirror)
    mirror.begin_sync()
    mirror.finish_sync()
    node.run()
    for _ in range(2):
        assert known(node, "copy") == 0
        node.restart(clean=False)


class DeduplicationModel:
    """A broker with two deduplicating queues, and a model of their caches.

    For each id, the model has the deadline, the message index and whether it is persistent.
    """

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.node = MemoryNode()
        self.ch = self.node.channel()
        self.known: dict[str, dict[int, tuple[int, int, bool]]] = {"q": {}, "r": {}}
        for name in self.known:
            declare(self.ch, name)

    def seen(self, name: str) -> deduplication.DeduplicationCache:
        return ids_of(self.node, name)

    def publish(self, name: str) -> None:
        """Publish several messages in one turn, and check that duplicates are dropped."""
        queue, known = self.node.queue(name), self.known[name]
        dropped, index = self.seen(name).dropped_count, int(queue.line.next_index)
        wall_ms = queue.context.wall_ms()
        self.node.paused = True
        for _ in range(self.chance.randint(1, 5)):
            value, mode = self.chance.randrange(12), self.chance.choice((1, 2, 2))
            publish(self.ch, value, key=name, mode=mode)
            if value in known and known[value][0] > wall_ms:
                dropped += 1
            else:
                known[value] = (wall_ms + 10_000, index, mode == 2)
                index += 1
        self.node.hand_over()
        assert (self.seen(name).dropped_count, queue.line.next_index) == (dropped, index)

    def forget(self, name: str) -> None:
        """Remove the ids of up to five of the newest messages, as after a failover."""
        end = int(self.node.queue(name).line.next_index)
        first = end - self.chance.randrange(6)
        known = self.known[name].items()
        self.seen(name).remove_range(0, first, 1 << 40)
        self.known[name] = {value: each for value, each in known if each[1] < first}
        before = self.seen(name).entries()
        self.seen(name).remove_range(0, first, 1 << 40)
        assert self.seen(name).entries() == before

    def follow(self, name: str, leader: str) -> None:
        """Sync the ids from another queue. The sync may be aborted."""
        wall_ms = self.node.queue(name).context.wall_ms()
        told = {value: each for value, each in self.known[leader].items() if each[0] > wall_ms}
        if any(wall_ms - 2000 < each[0] <= wall_ms for each in self.known[leader].values()):
            # The leader may still send ids that have only just expired.
            return
        follower = self.seen(name)
        for _ in range(self.chance.choice((1, 2))):
            follower.begin_sync()
            replicate_ids(self.seen(leader), follower)
            if self.chance.random() < 0.5:
                self.node.run()
        if self.chance.random() < 0.5:
            follower.finish_sync()
            self.known[name] = {}
        follower.abort_sync()
        self.known[name] |= {value: (each[0], each[1], True) for value, each in told.items()}

    def restart(self) -> None:
        self.node.advance(0.1)
        self.node.restart(clean=False)
        self.ch = self.node.channel()
        for name, known in self.known.items():
            self.known[name] = {value: each for value, each in known.items() if each[2]}

    def step(self) -> None:
        """Perform one random operation."""
        name, other = self.chance.sample(("q", "r"), 2)
        event = self.chance.random()
        if event < 0.6:
            self.publish(name)
        if 0.5 < event < 0.6:
            self.seen(name).clear()
            self.known[name] = {}
        elif 0.6 < event < 0.7:
            self.forget(name)
        elif 0.7 < event < 0.85:
            self.follow(name, other)
        elif 0.85 < event < 0.9:
            self.restart()
        self.node.paused = False
        self.node.advance(self.chance.choice((0, 0.5, 3)))


@long_after(4, "seed", range(12))
def test_the_deduplication_cache_matches_the_reference_model(seed: int) -> None:
    ids = DeduplicationModel(random.Random(seed))
    for _ in range(100):
        ids.step()
    ids.node.advance(30)
    for name in ids.known:
        assert (ids.seen(name).count(), ids.seen(name).entries()) == (0, [])
        assert core(ids.node.node).journal.logs[-ids.node.queue(name).id].live == {}


def test_ids_that_a_mirror_received_twice_expire_on_time(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    declare(ch, "copy")
    found = ids_of(node, "copy")
    publish(ch, 1)
    node.advance(5)
    publish(ch, 2)
    for _ in range(2):
        found.begin_sync()
        replicate_ids(ids_of(node), found)
        found.finish_sync()
        node.advance(6)
        assert known(node, "copy") == known(node)
    assert (known(node, "copy"), found.entries()) == (0, [])


def test_withdrawing_a_dead_letter_keeps_the_id_of_the_original_message(
    ch: Channel, node: MemoryNode
) -> None:
    declare(ch, **{"x-dead-letter-exchange": ""})
    publish(ch, 1)
    node.advance(1)
    ch.reject(ch.must_get("q").tag, requeue=False)
    node.advance(1)
    assert ids_of(node).remove_ranges(0, [(1, 1)]) == [1]
    publish(ch, 1)
    assert ids_of(node).dropped_count == 1


def test_a_mirror_gets_the_later_deadline_of_an_id_that_was_cached_twice(
    ch: Channel, node: MemoryNode
) -> None:
    declare(ch, **{"x-dead-letter-exchange": ""})
    declare(ch, "copy")
    publish(ch, 1)
    node.advance(8)
    ch.reject(ch.must_get("q").tag, requeue=False)
    node.advance(1)
    replicate_ids(ids_of(node), ids_of(node, "copy"))
    node.advance(5)
    publish(ch, 1, key="copy")
    assert ch.get("copy") is None


def test_a_dead_letter_may_return_through_a_delayed_exchange(ch: Channel, node: MemoryNode) -> None:
    """A newly published duplicate that passes through the same exchange is still dropped."""
    ch.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    declare(ch, **{"x-dead-letter-exchange": "later"})
    ch.bind("q", "later", "q")
    headers: FieldTable = {HEADER: 1, "x-delay": 5400}
    ch.publish(b"first", key="q", headers=headers)
    ch.reject(ch.must_get("q").tag, requeue=False)
    ch.publish(b"again", exchange="later", key="q", headers=headers)
    for _ in range(6):
        node.advance(1)
    assert ch.get_bodies("q") == [b"first"]


def cache_ids(node: MemoryNode, count: int) -> None:
    """Cache `count` ids for an hour, without enqueuing messages."""
    deadline = node.queue("q").context.wall_ms() + 3_600_000
    records = [struct.pack(">qqB", deadline, n, 0) + digest_of(b"%d" % n) for n in range(count)]
    ids_of(node).add_records(b"".join(records))
    node.run()


def test_memory_usage_and_the_alarm_report_deduplication_ids(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    declare(ch, "few")
    cache_ids(node, 10_000)
    publish(ch, 1, key="few")
    ch.purge("few")
    parts = node.node.memory_usage().by_category()
    assert parts["messages"] == 0
    assert 140 * 10_000 < parts["deduplication_ids"] < 240 * 10_000
    node.node.limit_memory(10**6, 10**9)
    node.node.memory_measured(2 * 10**6, node.now)
    node.run()
    assert "for deduplication take 1." in node.log_lines[-1]
    assert "most in queue 'q' in vhost '/'" in node.log_lines[-1]
    assert "lower x-cache-size" in node.log_lines[-1]
    assert known(node) == 10_000


def test_lowering_the_cache_size_frees_memory_without_a_publish(
    ch: Channel, node: MemoryNode
) -> None:
    """During a memory alarm, no publish would arrive to trigger the eviction."""
    declare(ch)
    cache_ids(node, 10_000)
    set_policy(node.broker, "/", "less", "q", {"cache-size": 100})
    for _ in range(5):
        node.advance(0.1)
    assert known(node) == 100
    assert ids_of(node).lookup_table_bytes() < 100 * 400
    ch.delete_queue("q")
    node.advance(1)
    assert node.broker.timers.next_deadline() is None
