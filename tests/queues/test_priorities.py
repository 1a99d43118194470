"""Strict priorities of quorum queues: order, switching by policy, expiry and storage."""

import pytest
from pamqp.commands import Basic, Channel, Queue

from amqbroker.core.definitions.settings_changes import change_settings
from amqbroker.management.errors import ManagementError
from amqbroker.management.policies import clear_policy, set_policy
from amqbroker.management.queue_settings import change_queue
from amqbroker.queues.priorities import LAST_PHASE
from amqbroker.store.format.features import PRIORITIES
from tests.support.queues.paging import PagingNode
from tests.support.queues.peeking import bodies, look
from tests.support.queues.priorities import QUORUM, STRICT, publish, take_all

GROUPS = {"x-group-header": "customer"}
OF_ONE_CUSTOMER = Basic.Properties(priority=9, headers={"customer": "1"})


def switch(node, is_on):
    set_policy(node.broker, "/", "p", "", {"strict-priorities": is_on})
    node.run()


def declare_without_priorities(node, ch):
    switch(node, False)
    ch.declare_queue("q", durable=True, arguments=QUORUM)


@pytest.mark.parametrize("arguments", [QUORUM, STRICT, QUORUM | {"x-max-priority": 3}])
def test_higher_priorities_come_first_with_a_default_of_4_and_a_maximum_of_31(ch, arguments):
    ch.declare_queue("q", durable=True, arguments=arguments)
    publish(ch, "b3 c4 d e4 a0 f5 g30 h31 i255 j31")
    normal = "c4 d e4 b3 a0" if arguments == STRICT else "b3 c4 d e4 a0"
    assert take_all(ch) == f"h31 i255 j31 g30 f5 {normal}"


@pytest.mark.parametrize("was_switched", [False, True])
def test_no_priority_and_0_to_4_keep_their_order_by_default(node, ch, was_switched):
    switch(node, not was_switched)
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    clear_policy(node.broker, "/", "p")
    node.run()
    publish(ch, "a b0 c")
    node.restart(clean=False)
    ch = node.channel()
    publish(ch, "d0 e f1")
    assert take_all(ch) == "a b0 c d0 e f1"
    publish(ch, "g1 h")
    assert take_all(ch) == "g1 h"


def test_no_priority_does_not_overtake_a_requeued_0(ch):
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    publish(ch, "a0")
    tag = ch.get("q").tag
    publish(ch, "b")
    ch.nack(tag)
    assert take_all(ch) == "a0 b"


@pytest.mark.parametrize("was_switched", [False, True])
def test_the_shared_level_follows_the_low_levels_that_a_queue_still_holds(node, ch, was_switched):
    """Release 0.10 has stored such levels without being asked."""
    switch(node, not was_switched)
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    switch(node, True)
    publish(ch, "a1 b3 c")
    clear_policy(node.broker, "/", "p")
    node.restart(clean=True)
    ch = node.channel()
    publish(ch, "d3 e f1 g9")
    assert take_all(ch) == "g9 c b3 a1 d3 e f1"


def test_no_priority_overtakes_0_if_the_queue_asks_for_priorities(ch):
    ch.declare_queue("q", durable=True, arguments=STRICT)
    publish(ch, "a0 b")
    assert take_all(ch) == "b a0"


def test_a_policy_turns_priorities_off(node, ch):
    declare_without_priorities(node, ch)
    publish(ch, "a0 b9")
    assert take_all(ch) == "a0 b9"
    assert node.queue("q").priority_lines is None


def test_a_queue_is_plain_until_it_sees_a_priority_which_overtakes_its_backlog(node, ch):
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    publish(ch, "a b4 c")
    change_queue(node.broker, "/", "q", {"x-max-length": 100})
    for clean in (True, False):
        node.restart(clean=clean)
    assert node.queue("q").priority_lines is None
    assert not node.broker.journal.format.features & PRIORITIES
    ch = node.channel()
    publish(ch, "d1 e9 f")
    node.restart(clean=False)
    assert bodies(look(node)) == b"e9 a b4 c d1 f".split()
    assert take_all(node.channel()) == "e9 a b4 c d1 f"


def test_a_waiting_consumer_gets_a_message_of_any_priority_at_once(node, ch):
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    worker = node.channel()
    worker.qos(1)
    worker.consume("q")
    with ch.peer.one_write():
        publish(ch, "a0 b0 c9")
    for body in (b"a0", b"c9", b"b0"):
        worker.ack(worker.expect_delivery(body).tag)


def test_a_queue_that_becomes_a_quorum_queue_keeps_its_order(node, ch):
    ch.declare_queue("q", durable=True)
    change_queue(node.broker, "/", "q", QUORUM)
    publish(ch, "a0 b9")
    assert take_all(ch) == "a0 b9"


@pytest.mark.parametrize("was_off_from_the_start", [False, True])
def test_a_backlog_without_priorities_is_not_overtaken(node, ch, was_off_from_the_start):
    switch(node, not was_off_from_the_start)
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    switch(node, False)
    publish(ch, "a9")
    clear_policy(node.broker, "/", "p")
    node.run()
    node.restart(clean=False)
    ch = node.channel()
    publish(ch, "b1 c9")
    assert take_all(ch) == "a9 c9 b1"


def test_turning_the_default_off_keeps_the_order_within_each_priority(node, ch):
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    publish(ch, "a1 b c9")
    switch(node, False)
    publish(ch, "d1 e f9")
    assert take_all(ch) == "c9 a1 b d1 e f9"


def test_a_maximum_priority_is_neither_stored_nor_compared(node, ch):
    for extra in ({"x-max-priority": 10}, {}, {"x-max-priority": 5}):
        ch.declare_queue("q", durable=True, arguments=QUORUM | extra)
    assert node.queue("q").arguments == QUORUM


def test_groups_can_be_added_once_no_message_has_a_priority(node, ch):
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    publish(ch, "a9")
    with pytest.raises(ManagementError, match="holds messages with priorities"):
        change_queue(node.broker, "/", "q", GROUPS)
    take_all(ch)
    change_queue(node.broker, "/", "q", GROUPS)
    for name in "bc":
        ch.publish(name.encode(), key="q", properties=OF_ONE_CUSTOMER)
    assert (ch.get("q").body, ch.get("q"), node.queue("q").ready_count()) == (b"b", None, 1)


@pytest.mark.parametrize("restarts", [False, True])
def test_groups_wait_for_priorities_that_the_controller_has_not_seen(node, ch, restarts):
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    publish(ch, "a1 b9")
    queue = node.queue("q")
    change_settings(node.broker, queue, queue.settings().with_arguments(QUORUM | GROUPS))
    node.run()
    if restarts:
        node.restart(clean=False)
        ch = node.channel()
    assert take_all(ch) == "b9 a1"
    for name in "cd":
        ch.publish(name.encode(), key="q", properties=OF_ONE_CUSTOMER)
    assert (ch.get("q").body, ch.get("q")) == (b"c", None)


def test_only_used_priorities_have_a_line(node, ch):
    ch.declare_queue("q", durable=True, arguments=STRICT)
    publish(ch, "a1 b1 c20")
    assert len(node.queue("q").lines()) == 3


def test_a_requeued_message_keeps_its_priority_and_position(ch):
    ch.declare_queue("q", durable=True, arguments=STRICT)
    publish(ch, "a1 b1")
    tag = ch.get("q").tag
    publish(ch, "c9")
    ch.nack(tag)
    assert take_all(ch) == "c9 a1 b1"


def test_drop_head_drops_the_highest_priority_if_the_queue_asks_for_priorities(ch):
    ch.declare_queue("q", durable=True, arguments=STRICT | {"x-max-length": 2})
    publish(ch, "a1 b9 c5")
    assert take_all(ch) == "c5 a1"


@pytest.mark.parametrize("restarts", [False, True])
def test_switching_keeps_the_order_within_each_priority(node, ch, restarts):
    declare_without_priorities(node, ch)
    ch.declare_queue("next", durable=True)
    for is_on, names in ((True, "a1 b9"), (False, "c1 d9"), (True, "e1 f9"), (False, "g1 h9")):
        publish(ch, names)
        switch(node, is_on)
        if restarts:
            node.restart(clean=False)
            ch = node.channel()
    assert take_all(ch) == "a1 b9 d9 c1 e1 f9 h9 g1"
    ch.declare_queue("new", durable=True)
    assert node.queue("new").id < 10


def test_an_unacknowledged_message_is_not_overtaken_after_a_switch(node, ch):
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    switch(node, True)
    publish(ch, "a1")
    tag = ch.get("q").tag
    switch(node, False)
    publish(ch, "b1")
    ch.nack(tag)
    assert take_all(ch) == "a1 b1"


def test_after_too_many_switches_priorities_return_once_the_queue_has_been_empty(node, ch):
    declare_without_priorities(node, ch)
    names = [f"{chr(ord('a') + number)}7" for number in range(LAST_PHASE + 3)]
    for number, name in enumerate(names):
        switch(node, number % 2 == 0)
        publish(ch, name)
    publish(ch, "z9")
    assert take_all(ch) == " ".join([*names, "z9"])
    publish(ch, "a1 b9")
    assert take_all(ch) == "b9 a1"


@pytest.mark.parametrize("pages", [False, True])
def test_a_low_priority_expires_behind_a_live_higher_one(node, pages):
    node = PagingNode() if pages else node
    ch = node.channel()
    ch.declare_queue("dead", durable=True)
    dying = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("q", durable=True, arguments=STRICT | dying)
    publish(ch, "a9")
    for _ in range(100):
        ch.publish(bytes(1000), key="q", properties=Basic.Properties(priority=1, expiration="5000"))
    node.advance(4.0)
    assert (node.queue("q").lines()[-1].ready.on_disk_count > 0) == pages
    node.advance(2.0)
    assert (node.queue("q").ready_count(), node.queue("dead").ready_count()) == (1, 100)


def test_a_search_lists_messages_in_delivery_order(node, ch):
    declare_without_priorities(node, ch)
    publish(ch, "a1")
    switch(node, True)
    publish(ch, "b0 c31")
    assert bodies(look(node)) == [b"a1", b"c31", b"b0"]


def test_older_releases_refuse_a_directory_with_prioritised_messages(node, ch):
    ch.declare_queue("q", durable=True, arguments=STRICT)
    publish(ch, "a1")
    node.restart(clean=False)
    assert node.broker.journal.format.features & PRIORITIES


@pytest.mark.parametrize("is_still_on", [False, True])
def test_groups_cannot_be_added_to_an_older_queue_that_has_had_priorities(node, ch, is_still_on):
    ch.declare_queue("q", durable=True)
    change_queue(node.broker, "/", "q", QUORUM)
    switch(node, True)
    switch(node, is_still_on)
    node.restart(clean=False)
    with pytest.raises(ManagementError, match="has had strict priorities"):
        change_queue(node.broker, "/", "q", {"x-group-header": "customer"})


def test_a_queue_with_groups_ignores_the_policy(node, ch):
    ch.declare_queue("q", durable=True, arguments=QUORUM | {"x-group-header": "customer"})
    switch(node, True)
    publish(ch, "a1 b9")
    assert take_all(ch) == "a1 b9"


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"x-strict-priorities": True}, "of queue type rabbit_classic_queue"),
        (QUORUM | {"x-strict-priorities": 32}, "unacceptable_type"),
        (STRICT | {"x-group-header": "customer"}, "not with 'x-group-header'"),
    ],
)
def test_invalid_priority_arguments_are_refused(ch, arguments, reason):
    close = ch.call(Queue.Declare(queue="q", durable=True, arguments=arguments), Channel.Close)
    assert reason in close.reply_text
