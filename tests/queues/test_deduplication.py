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
from tests.core.conftest import ch, house
from tests.core.house import House, core
from tests.core.test_full_disk import SmallHouse as FullHouse
from tests.interpreted import needs_interpreted
from tests.semantics.peer import Channel

__all__ = ["ch", "house"]

HEADER = "x-deduplication-header"
ONCE: FieldTable = {"x-message-deduplication": True, "x-cache-ttl": 10_000}


def publish(ch: Channel, value: object, body: bytes = b"m", key: str = "q", mode: int = 2) -> None:
    """Publish a message with this id."""
    headers = {HEADER: value}
    ch.publish(body, key=key, properties=Basic.Properties(headers=headers, delivery_mode=mode))  # type: ignore[arg-type]


def declare(ch: Channel, name: str = "q", **more: object) -> None:
    ch.declare_queue(name, durable=True, arguments={**ONCE, **more})  # type: ignore[arg-type]


def ids_of(house: House, name: str = "q") -> deduplication.DeduplicationCache:
    found = house.queue(name).deduplication
    assert found is not None
    return found


def known(house: House, name: str = "q") -> int:
    return ids_of(house, name).count()


def tell_all(
    leader: deduplication.DeduplicationCache, mirror: deduplication.DeduplicationCache
) -> None:
    for records in leader.records():
        mirror.add_records(records)


def test_a_message_that_comes_again_is_confirmed_and_dropped(ch: Channel, house: House) -> None:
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
    assert ids_of(house).dropped_count == 2


def test_the_confirm_waits_for_the_first_copy(ch: Channel, house: House) -> None:
    declare(ch)
    ch.confirm()
    house.disk_is_slow = True
    publish(ch, 1)
    publish(ch, 1)
    assert ch.peer.next_item(ch.number, 0) is None
    house.disk_is_slow = False
    house.run()
    ch.expect_confirms(2)


def test_values_of_different_types_are_different(ch: Channel) -> None:
    declare(ch)
    for value in (1, "1", True, 1.0, [1], {"a": 1}, bytearray(b"\xff"), 1):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 7


def test_an_id_is_forgotten_after_its_time(ch: Channel, house: House) -> None:
    declare(ch)
    publish(ch, "a")
    house.advance(9)
    publish(ch, "a")
    house.advance(0.9)
    publish(ch, "b")
    house.advance(0.2)
    publish(ch, "a")
    assert len(ch.get_bodies("q")) == 3
    house.advance(20)
    assert known(house) == 0
    assert core(house.node).timers.next_deadline() is None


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


def test_the_oldest_ids_make_room(ch: Channel, house: House) -> None:
    declare(ch, **{"x-cache-size": 2})
    for value in (1, 2, 3, 3):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 3
    publish(ch, 1)
    publish(ch, 3)
    assert len(ch.get_bodies("q")) == 1
    assert sum("limit of 2 deduplication ids" in line for line in house.log_lines) == 1


@pytest.mark.parametrize("clean", [True, False])
def test_ids_outlive_a_restart(ch: Channel, house: House, clean: bool) -> None:
    declare(ch)
    ch.declare_queue("transient", arguments=ONCE)
    for value in range(5):
        publish(ch, value)
        house.advance(1)
    publish(ch, "transient", mode=1)
    assert len(ch.get_bodies("q")) == 6
    house.advance(0.1)
    house.restart(clean=clean)
    ch = house.channel()
    assert known(house) == 5
    for value in range(5):
        publish(ch, value)
    # The publisher of a transient message cannot know that it was there.
    publish(ch, "transient", mode=1)
    assert len(ch.get_bodies("q")) == 1
    house.advance(6)
    publish(ch, 0)
    publish(ch, 4)
    assert len(ch.get_bodies("q")) == 1


@needs_interpreted
def test_many_entries_become_one(
    ch: Channel, house: House, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deduplication, "MERGE_COUNT", 4)
    declare(ch)
    for value in range(20):
        publish(ch, value, mode=1 + value % 3 // 2)
        ch.sync("q")
    entries = ids_of(house).entries()
    assert 5 <= len(entries) <= 12
    house.advance(1)
    for value in range(20):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 20
    house.advance(0.1)
    house.restart(clean=False)
    ch = house.channel()
    for value in range(20):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 14
    house.advance(20)
    assert known(house) == 0
    assert core(house.node).journal.logs[-house.queue("q").id].live == {}


def test_a_policy_turns_it_on_and_off(ch: Channel, house: House) -> None:
    ch.declare_queue("q", durable=True)
    publish(ch, 1)
    broker = core(house.node)
    for _ in range(2):
        set_policy(broker, "/", "once", "q", {"message-deduplication": True})
        house.run()
        assert known(house) == 0
        publish(ch, 1)
        publish(ch, 1)
        house.restart(clean=False)
        broker = core(house.node)
        ch = house.channel()
        publish(ch, 1)
        clear_policy(broker, "/", "once")
        house.run()
        assert house.queue("q").deduplication is None
        house.restart(clean=False)
        broker = core(house.node)
        ch = house.channel()
    publish(ch, 1)
    assert len(ch.get_bodies("q")) == 4


@pytest.mark.parametrize("restarts_while_off", [False, True])
@pytest.mark.parametrize("clean", [False, True])
def test_ids_stay_forgotten_after_it_was_off(
    ch: Channel, house: House, clean: bool, restarts_while_off: bool
) -> None:
    ch.declare_queue("q", durable=True)
    set_policy(core(house.node), "/", "once", "q", {"message-deduplication": True})
    for number in range(3):
        publish(ch, number)
    clear_policy(core(house.node), "/", "once")
    if restarts_while_off:
        house.run()
        house.restart(clean=clean)
        ch = house.channel()
    set_policy(core(house.node), "/", "once", "q", {"message-deduplication": True})
    publish(ch, 3)
    house.restart(clean=clean)
    ch = house.channel()
    ch.get_bodies("q")
    for number in range(4):
        publish(ch, number, b"%d" % number)
    assert ch.get_bodies("q") == [b"0", b"1", b"2"]


def test_deleting_a_queue_closes_the_log_of_its_former_ids(ch: Channel, house: House) -> None:
    ch.declare_queue("q", durable=True)
    set_policy(core(house.node), "/", "once", "q", {"message-deduplication": True})
    publish(ch, 1)
    clear_policy(core(house.node), "/", "once")
    ch.delete_queue("q")
    assert core(house.node).journal.logs == {}


def test_another_header_begins_anew(ch: Channel, house: House) -> None:
    declare(ch)
    publish(ch, 1)
    queue = house.queue("q")
    queue.set_rules(Rules({**ONCE, HEADER: "id"}))
    publish(ch, 1)
    for _ in range(2):
        ch.publish(key="q", headers={"id": 1})
    assert len(ch.get_bodies("q")) == 3


def test_a_deleted_queue_leaves_nothing(ch: Channel, house: House) -> None:
    declare(ch)
    publish(ch, 1)
    ch.delete_queue("q")
    declare(ch)
    publish(ch, 1)
    assert len(ch.get_bodies("q")) == 1
    house.restart(clean=False)
    assert known(house) == 1
    assert len(core(house.node).journal.logs) == 2


def test_a_copy_that_goes_leaves_no_id(ch: Channel, house: House) -> None:
    declare(ch)
    publish(ch, 1)
    found = ids_of(house)
    found.clear()
    publish(ch, 1)
    assert len(ch.get_bodies("q")) == 2


def test_priorities_share_the_ids(ch: Channel, house: House) -> None:
    declare(ch, **{"x-max-priority": 3})
    for priority in (3, 0, 3):
        ch.publish(key="q", properties=Basic.Properties(headers={HEADER: 1}, priority=priority))
    assert len(ch.get_bodies("q")) == 1
    found = ids_of(house)
    found.remove_range(3, 0, 10)
    ch.publish(key="q", properties=Basic.Properties(headers={HEADER: 1}))
    assert len(ch.get_bodies("q")) == 1


def test_a_queue_that_does_not_last_forgets_single_ids(ch: Channel, house: House) -> None:
    ch.declare_queue("q", arguments=ONCE)
    for value in range(4):
        publish(ch, value)
    found = ids_of(house)
    found.remove_range(0, 1, 2)
    assert known(house) == 2


def test_what_is_forgotten_stays_forgotten(ch: Channel, house: House) -> None:
    declare(ch)
    for value in range(6):
        publish(ch, value)
    found = ids_of(house)
    found.remove_range(0, 2, 3)
    house.advance(0.1)
    house.restart(clean=False)
    ch = house.channel()
    ch.purge("q")
    for value in range(6):
        publish(ch, value, b"%d" % value)
    assert ch.get_bodies("q") == [b"2", b"3"]


def test_ids_that_stay_are_there_after_a_crash_on_a_full_disk() -> None:
    """Those that are forgotten at that time share a record with them."""
    house = FullHouse()
    ch = house.channel()
    declare(ch)
    with ch.peer.one_write():
        for value in range(6):
            publish(ch, value)
    house.advance(0.1)
    # Enough for what makes room.
    house.leave_room(100)
    found = ids_of(house)
    found.remove_range(0, 2, 3)
    house.advance(5)
    house.folder.disk.crash()
    house.restart(clean=False)
    assert known(house) == 6


def test_another_node_learns_what_it_does_not_know(ch: Channel, house: House) -> None:
    declare(ch)
    declare(ch, "copy")
    for value in range(3):
        publish(ch, value)
    publish(ch, 1, key="copy")
    leader, mirror = ids_of(house), ids_of(house, "copy")
    tell_all(leader, mirror)
    house.run()
    house.restart(clean=False)
    ch = house.channel()
    assert known(house, "copy") == 3
    publish(ch, 2, key="copy")
    assert len(ch.get_bodies("copy")) == 1


@pytest.mark.parametrize("has_told_all", [True, False])
def test_a_mirror_knows_what_its_leader_does(ch: Channel, house: House, has_told_all: bool) -> None:
    """Or what it knew itself, if that leader is gone before it has told everything."""
    declare(ch)
    declare(ch, "copy")
    publish(ch, 1)
    for value in (1, 2):
        publish(ch, value, key="copy")
    leader, mirror = ids_of(house), ids_of(house, "copy")
    mirror.begin_sync()
    tell_all(leader, mirror)
    if has_told_all:
        mirror.finish_sync()
    mirror.abort_sync()
    house.run()
    for _ in range(2):
        assert known(house, "copy") == (1 if has_told_all else 2)
        house.restart(clean=False)


def test_ids_of_a_leader_that_was_followed_for_a_moment_are_forgotten(
    ch: Channel, house: House
) -> None:
    """Its successor, which the same packet brings, may lack their messages."""
    declare(ch)
    declare(ch, "copy")
    publish(ch, 1)
    leader, mirror = ids_of(house), ids_of(house, "copy")
    tell_all(leader, mirror)
    mirror.begin_sync()
    mirror.finish_sync()
    house.run()
    for _ in range(2):
        assert known(house, "copy") == 0
        house.restart(clean=False)


class Ids:
    """A broker with two queues that remember ids, and the ids that each must know: their deadlines,
    the indexes of their messages, and whether they outlive a restart."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.house = House()
        self.ch = self.house.channel()
        self.known: dict[str, dict[int, tuple[int, int, bool]]] = {"q": {}, "r": {}}
        for name in self.known:
            declare(self.ch, name)

    def seen(self, name: str) -> deduplication.DeduplicationCache:
        return ids_of(self.house, name)

    def publish(self, name: str) -> None:
        """Publish some in one turn: those that the queue knows are dropped."""
        queue, known = self.house.queue(name), self.known[name]
        dropped, index = self.seen(name).dropped_count, int(queue.line.next_index)
        wall_ms = queue.turn.wall_ms()
        self.house.paused = True
        for _ in range(self.chance.randint(1, 5)):
            value, mode = self.chance.randrange(12), self.chance.choice((1, 2, 2))
            publish(self.ch, value, key=name, mode=mode)
            if value in known and known[value][0] > wall_ms:
                dropped += 1
            else:
                known[value] = (wall_ms + 10_000, index, mode == 2)
                index += 1
        self.house.hand_over()
        assert (self.seen(name).dropped_count, queue.line.next_index) == (dropped, index)

    def forget(self, name: str) -> None:
        """No node has the newest messages, or nothing is to be forgotten."""
        end = int(self.house.queue(name).line.next_index)
        first = end - self.chance.randrange(6)
        known = self.known[name].items()
        self.seen(name).remove_range(0, first, 1 << 40)
        self.known[name] = {value: each for value, each in known if each[1] < first}
        before = self.seen(name).entries()
        self.seen(name).remove_range(0, first, 1 << 40)
        assert self.seen(name).entries() == before

    def follow(self, name: str, leader: str) -> None:
        """Learn all that another queue knows, which may be gone before it has told that."""
        wall_ms = self.house.queue(name).turn.wall_ms()
        told = {value: each for value, each in self.known[leader].items() if each[0] > wall_ms}
        if any(wall_ms - 2000 < each[0] <= wall_ms for each in self.known[leader].values()):
            # It may still tell those.
            return
        follower = self.seen(name)
        for _ in range(self.chance.choice((1, 2))):
            follower.begin_sync()
            tell_all(self.seen(leader), follower)
            if self.chance.random() < 0.5:
                self.house.run()
        if self.chance.random() < 0.5:
            follower.finish_sync()
            self.known[name] = {}
        follower.abort_sync()
        self.known[name] |= {value: (each[0], each[1], True) for value, each in told.items()}

    def restart(self) -> None:
        self.house.advance(0.1)
        self.house.restart(clean=False)
        self.ch = self.house.channel()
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
        self.house.paused = False
        self.house.advance(self.chance.choice((0, 0.5, 3)))


@pytest.mark.parametrize("seed", range(12))
def test_it_knows_the_ids_that_a_simple_model_knows(seed: int) -> None:
    ids = Ids(random.Random(seed))
    for _ in range(100):
        ids.step()
    ids.house.advance(30)
    for name in ids.known:
        assert (ids.seen(name).count(), ids.seen(name).entries()) == (0, [])
        assert core(ids.house.node).journal.logs[-ids.house.queue(name).id].live == {}


def test_a_mirror_that_was_told_twice_forgets_in_time(ch: Channel, house: House) -> None:
    declare(ch)
    declare(ch, "copy")
    found = ids_of(house, "copy")
    publish(ch, 1)
    house.advance(5)
    publish(ch, 2)
    for _ in range(2):
        found.begin_sync()
        tell_all(ids_of(house), found)
        found.finish_sync()
        house.advance(6)
        assert known(house, "copy") == known(house)
    assert (known(house, "copy"), found.entries()) == (0, [])


def test_a_withdrawn_dead_letter_leaves_the_id_of_its_first_arrival(
    ch: Channel, house: House
) -> None:
    declare(ch, **{"x-dead-letter-exchange": ""})
    publish(ch, 1)
    house.advance(1)
    ch.reject(ch.must_get("q").tag, requeue=False)
    house.advance(1)
    assert ids_of(house).remove_ranges(0, [(1, 1)]) == [1]
    publish(ch, 1)
    assert ids_of(house).dropped_count == 1


def test_a_mirror_learns_the_later_deadline_of_an_id_that_came_twice(
    ch: Channel, house: House
) -> None:
    declare(ch, **{"x-dead-letter-exchange": ""})
    declare(ch, "copy")
    publish(ch, 1)
    house.advance(8)
    ch.reject(ch.must_get("q").tag, requeue=False)
    house.advance(1)
    tell_all(ids_of(house), ids_of(house, "copy"))
    house.advance(5)
    publish(ch, 1, key="copy")
    assert ch.get("copy") is None


def test_a_dead_letter_may_return_through_a_delayed_exchange(ch: Channel, house: House) -> None:
    """A publisher's duplicate that takes the same way is dropped."""
    ch.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    declare(ch, **{"x-dead-letter-exchange": "later"})
    ch.bind("q", "later", "q")
    headers: FieldTable = {HEADER: 1, "x-delay": 5400}
    ch.publish(b"first", key="q", headers=headers)
    ch.reject(ch.must_get("q").tag, requeue=False)
    ch.publish(b"again", exchange="later", key="q", headers=headers)
    for _ in range(6):
        house.advance(1)
    assert ch.get_bodies("q") == [b"first"]


def remember(house: House, count: int) -> None:
    """Let the queue remember so many ids for an hour, and have no messages."""
    deadline = house.queue("q").turn.wall_ms() + 3_600_000
    records = [struct.pack(">qqB", deadline, n, 0) + digest_of(b"%d" % n) for n in range(count)]
    ids_of(house).add_records(b"".join(records))
    house.run()


def test_the_account_and_the_alarm_name_the_ids(ch: Channel, house: House) -> None:
    declare(ch)
    declare(ch, "few")
    remember(house, 10_000)
    publish(ch, 1, key="few")
    ch.purge("few")
    parts = house.node.memory_usage().by_category()
    assert parts["messages"] == 0
    assert 140 * 10_000 < parts["deduplication_ids"] < 240 * 10_000
    house.node.limit_memory(10**6, 10**9)
    house.node.memory_measured(2 * 10**6, house.now)
    house.run()
    assert "for deduplication take 1." in house.log_lines[-1]
    assert "most in queue 'q' in vhost '/'" in house.log_lines[-1]
    assert "lower x-cache-size" in house.log_lines[-1]
    assert known(house) == 10_000


def test_a_smaller_cache_frees_the_memory_without_a_publish(ch: Channel, house: House) -> None:
    """Publishers are blocked by then."""
    declare(ch)
    remember(house, 10_000)
    set_policy(core(house.node), "/", "less", "q", {"cache-size": 100})
    for _ in range(5):
        house.advance(0.1)
    assert known(house) == 100
    assert ids_of(house).lookup_table_bytes() < 100 * 400
    ch.delete_queue("q")
    house.advance(1)
    assert core(house.node).timers.next_deadline() is None
