"""A queue with deduplication drops duplicates and nothing else."""

from __future__ import annotations

import random
import struct

import pytest
from pamqp.commands import Basic
from pamqp.common import FieldTable

from amqbroker.management.policies import clear_policy, set_policy
from amqbroker.queues import deduplication
from amqbroker.queues.message_ids import digest_of
from amqbroker.queues.rules import Rules
from tests.queues.deduplicated import HEADER, ONCE, declare, ids_of, publish
from tests.support.disk_nodes import SmallDiskNode
from tests.support.interpreted import needs_interpreted
from tests.support.node import MemoryNode, core
from tests.support.peer import Channel


def known(node: MemoryNode, name: str = "q") -> int:
    return ids_of(node, name).count()


def tell_all(
    leader: deduplication.DeduplicationCache, mirror: deduplication.DeduplicationCache
) -> None:
    for records in leader.records():
        mirror.add_records(records)


def test_a_message_that_comes_again_is_confirmed_and_dropped(ch: Channel, node: MemoryNode) -> None:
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


def test_the_confirm_waits_for_the_first_copy(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    ch.confirm()
    node.disk_is_slow = True
    publish(ch, 1)
    publish(ch, 1)
    assert ch.peer.next_item(ch.number, 0) is None
    node.disk_is_slow = False
    node.run()
    ch.expect_confirms(2)


def test_values_of_different_types_are_different(ch: Channel) -> None:
    declare(ch)
    for value in (1, "1", True, 1.0, [1], {"a": 1}, bytearray(b"\xff"), 1):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 7


def test_an_id_is_forgotten_after_its_time(ch: Channel, node: MemoryNode) -> None:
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


def test_a_refused_message_leaves_no_id(ch: Channel) -> None:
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
    """Its id is remembered in the queue where it died."""
    ch.declare_queue("dead", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "back"})
    ch.declare_exchange("back", "fanout")
    declare(ch, **{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
    ch.bind("q", "back")
    publish(ch, 1)
    ch.reject(ch.must_get("q").tag, requeue=False)
    assert "x-death" in ch.must_get("q").properties.headers
    publish(ch, 1)
    assert ch.get("q") is None


def test_the_oldest_ids_make_room(ch: Channel, node: MemoryNode) -> None:
    declare(ch, **{"x-cache-size": 2})
    for value in (1, 2, 3, 3):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 3
    publish(ch, 1)
    publish(ch, 3)
    assert len(ch.get_bodies("q")) == 1
    assert sum("limit of 2 deduplication ids" in line for line in node.log_lines) == 1


@pytest.mark.parametrize("clean", [True, False])
def test_ids_outlive_a_restart(ch: Channel, node: MemoryNode, clean: bool) -> None:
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
    # The publisher of a transient message cannot know that it was there.
    publish(ch, "transient", mode=1)
    assert len(ch.get_bodies("q")) == 1
    node.advance(6)
    publish(ch, 0)
    publish(ch, 4)
    assert len(ch.get_bodies("q")) == 1


@needs_interpreted
def test_many_entries_become_one(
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


def test_a_policy_turns_it_on_and_off(ch: Channel, node: MemoryNode) -> None:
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
        assert node.queue("q").deduplication is None
        node.restart(clean=False)
        broker = node.broker
        ch = node.channel()
    publish(ch, 1)
    assert len(ch.get_bodies("q")) == 4


@pytest.mark.parametrize("restarts_while_off", [False, True])
@pytest.mark.parametrize("clean", [False, True])
def test_ids_stay_forgotten_after_it_was_off(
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


def test_deleting_a_queue_closes_the_log_of_its_former_ids(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("q", durable=True)
    set_policy(node.broker, "/", "once", "q", {"message-deduplication": True})
    publish(ch, 1)
    clear_policy(node.broker, "/", "once")
    ch.delete_queue("q")
    assert node.broker.journal.logs == {}


def test_another_header_begins_anew(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    publish(ch, 1)
    queue = node.queue("q")
    queue.set_rules(Rules({**ONCE, HEADER: "id"}))
    publish(ch, 1)
    for _ in range(2):
        ch.publish(key="q", headers={"id": 1})
    assert len(ch.get_bodies("q")) == 3


def test_a_deleted_queue_leaves_nothing(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    publish(ch, 1)
    ch.delete_queue("q")
    declare(ch)
    publish(ch, 1)
    assert len(ch.get_bodies("q")) == 1
    node.restart(clean=False)
    assert known(node) == 1
    assert len(node.broker.journal.logs) == 2


def test_a_copy_that_goes_leaves_no_id(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    publish(ch, 1)
    found = ids_of(node)
    found.clear()
    publish(ch, 1)
    assert len(ch.get_bodies("q")) == 2


def test_priorities_share_the_ids(ch: Channel, node: MemoryNode) -> None:
    declare(ch, **{"x-max-priority": 3})
    for priority in (3, 0, 3):
        ch.publish(key="q", properties=Basic.Properties(headers={HEADER: 1}, priority=priority))
    assert len(ch.get_bodies("q")) == 1
    found = ids_of(node)
    found.remove_range(3, 0, 10)
    ch.publish(key="q", properties=Basic.Properties(headers={HEADER: 1}))
    assert len(ch.get_bodies("q")) == 1


def test_a_queue_that_does_not_last_forgets_single_ids(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("q", arguments=ONCE)
    for value in range(4):
        publish(ch, value)
    found = ids_of(node)
    found.remove_range(0, 1, 2)
    assert known(node) == 2


def test_what_is_forgotten_stays_forgotten(ch: Channel, node: MemoryNode) -> None:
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


def test_ids_that_stay_are_there_after_a_crash_on_a_full_disk() -> None:
    """Those that are forgotten at that time share a record with them."""
    node = SmallDiskNode()
    ch = node.channel()
    declare(ch)
    with ch.peer.one_write():
        for value in range(6):
            publish(ch, value)
    node.advance(0.1)
    # Enough for what makes room.
    node.leave_room(100)
    found = ids_of(node)
    found.remove_range(0, 2, 3)
    node.advance(5)
    node.folder.disk.crash()
    node.restart(clean=False)
    assert known(node) == 6


def test_another_node_learns_what_it_does_not_know(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    declare(ch, "copy")
    for value in range(3):
        publish(ch, value)
    publish(ch, 1, key="copy")
    leader, mirror = ids_of(node), ids_of(node, "copy")
    tell_all(leader, mirror)
    node.run()
    node.restart(clean=False)
    ch = node.channel()
    assert known(node, "copy") == 3
    publish(ch, 2, key="copy")
    assert len(ch.get_bodies("copy")) == 1


@pytest.mark.parametrize("has_told_all", [True, False])
def test_a_mirror_knows_what_its_leader_does(
    ch: Channel, node: MemoryNode, has_told_all: bool
) -> None:
    """Or what it knew itself, if that leader is gone before it has told everything."""
    declare(ch)
    declare(ch, "copy")
    publish(ch, 1)
    for value in (1, 2):
        publish(ch, value, key="copy")
    leader, mirror = ids_of(node), ids_of(node, "copy")
    mirror.begin_sync()
    tell_all(leader, mirror)
    if has_told_all:
        mirror.finish_sync()
    mirror.abort_sync()
    node.run()
    for _ in range(2):
        assert known(node, "copy") == (1 if has_told_all else 2)
        node.restart(clean=False)


def test_ids_of_a_leader_that_was_followed_for_a_moment_are_forgotten(
    ch: Channel, node: MemoryNode
) -> None:
    """Its successor, which the same packet brings, may lack their messages."""
    declare(ch)
    declare(ch, "copy")
    publish(ch, 1)
    leader, mirror = ids_of(node), ids_of(node, "copy")
    tell_all(leader, mirror)
    mirror.begin_sync()
    mirror.finish_sync()
    node.run()
    for _ in range(2):
        assert known(node, "copy") == 0
        node.restart(clean=False)


class Ids:
    """A broker with two queues that remember ids, and the ids that each must know: their deadlines,
    the indexes of their messages, and whether they outlive a restart."""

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
        """Publish some in one turn: those that the queue knows are dropped."""
        queue, known = self.node.queue(name), self.known[name]
        dropped, index = self.seen(name).dropped_count, int(queue.line.next_index)
        wall_ms = queue.turn.wall_ms()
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
        """No node has the newest messages, or nothing is to be forgotten."""
        end = int(self.node.queue(name).line.next_index)
        first = end - self.chance.randrange(6)
        known = self.known[name].items()
        self.seen(name).remove_range(0, first, 1 << 40)
        self.known[name] = {value: each for value, each in known if each[1] < first}
        before = self.seen(name).entries()
        self.seen(name).remove_range(0, first, 1 << 40)
        assert self.seen(name).entries() == before

    def follow(self, name: str, leader: str) -> None:
        """Learn all that another queue knows, which may be gone before it has told that."""
        wall_ms = self.node.queue(name).turn.wall_ms()
        told = {value: each for value, each in self.known[leader].items() if each[0] > wall_ms}
        if any(wall_ms - 2000 < each[0] <= wall_ms for each in self.known[leader].values()):
            # It may still tell those.
            return
        follower = self.seen(name)
        for _ in range(self.chance.choice((1, 2))):
            follower.begin_sync()
            tell_all(self.seen(leader), follower)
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
        """Anything may happen."""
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


@pytest.mark.parametrize("seed", range(12))
def test_it_knows_the_ids_that_a_simple_model_knows(seed: int) -> None:
    ids = Ids(random.Random(seed))
    for _ in range(100):
        ids.step()
    ids.node.advance(30)
    for name in ids.known:
        assert (ids.seen(name).count(), ids.seen(name).entries()) == (0, [])
        assert core(ids.node.node).journal.logs[-ids.node.queue(name).id].live == {}


def test_a_mirror_that_was_told_twice_forgets_in_time(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    declare(ch, "copy")
    found = ids_of(node, "copy")
    publish(ch, 1)
    node.advance(5)
    publish(ch, 2)
    for _ in range(2):
        found.begin_sync()
        tell_all(ids_of(node), found)
        found.finish_sync()
        node.advance(6)
        assert known(node, "copy") == known(node)
    assert (known(node, "copy"), found.entries()) == (0, [])


def test_a_withdrawn_dead_letter_leaves_the_id_of_its_first_arrival(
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


def test_a_mirror_learns_the_later_deadline_of_an_id_that_came_twice(
    ch: Channel, node: MemoryNode
) -> None:
    declare(ch, **{"x-dead-letter-exchange": ""})
    declare(ch, "copy")
    publish(ch, 1)
    node.advance(8)
    ch.reject(ch.must_get("q").tag, requeue=False)
    node.advance(1)
    tell_all(ids_of(node), ids_of(node, "copy"))
    node.advance(5)
    publish(ch, 1, key="copy")
    assert ch.get("copy") is None


def test_a_dead_letter_may_return_through_a_delayed_exchange(ch: Channel, node: MemoryNode) -> None:
    """A publisher's duplicate that takes the same way is dropped."""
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


def remember(node: MemoryNode, count: int) -> None:
    """Let the queue remember so many ids for an hour, and have no messages."""
    deadline = node.queue("q").turn.wall_ms() + 3_600_000
    records = [struct.pack(">qqB", deadline, n, 0) + digest_of(b"%d" % n) for n in range(count)]
    ids_of(node).add_records(b"".join(records))
    node.run()


def test_the_account_and_the_alarm_name_the_ids(ch: Channel, node: MemoryNode) -> None:
    declare(ch)
    declare(ch, "few")
    remember(node, 10_000)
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


def test_a_smaller_cache_frees_the_memory_without_a_publish(ch: Channel, node: MemoryNode) -> None:
    """Publishers are blocked by then."""
    declare(ch)
    remember(node, 10_000)
    set_policy(node.broker, "/", "less", "q", {"cache-size": 100})
    for _ in range(5):
        node.advance(0.1)
    assert known(node) == 100
    assert ids_of(node).lookup_table_bytes() < 100 * 400
    ch.delete_queue("q")
    node.advance(1)
    assert node.broker.timers.next_deadline() is None
