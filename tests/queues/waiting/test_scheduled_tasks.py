"""A scheduled Celery task fares like one that a worker holds."""

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.management.policies import set_policy
from amqbroker.queues.waiting.schedule import Schedule
from tests.queues.waiting.groups import GROUPS
from tests.queues.waiting.retries import RETRIES, consumer, policy
from tests.support.admin.memory_command import Command
from tests.support.cases import long_after
from tests.support.cluster.access import channel, queue
from tests.support.cluster.replicas import declared, kill_leader
from tests.support.queues.paging import PagingNode, page_out_everything, press
from tests.support.queues.schedules import SCHEDULE, after, counts, declare, schedule

ONE = {"x-max-length": 1}
TTL = {"x-message-ttl": 1000}
REJECTING = {"x-overflow": "reject-publish"}


@pytest.fixture(params=["in memory", "paged"])
def any_node(request, node):
    return PagingNode() if request.param == "paged" else node


def visit(ch):
    ch.cancel(ch.consume("q"))
    return ch


def served(node, arguments=None):
    """Declare a queue that has had a worker."""
    return visit(declare(node, arguments))


def slow_worker(ch):
    ch.call(Basic.Qos(prefetch_count=1), Basic.QosOk)
    ch.consume("q")
    return ch


def work(worker, count):
    for _ in range(count):
        delivery = worker.expect_delivery()
        worker.ack(delivery.tag)
        yield int(delivery.body)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("limit", [ONE, {"x-max-length-bytes": 2}, ONE | REJECTING, ONE | GROUPS])
def test_due_tasks_use_no_room(any_node, limit, restarts):
    node = any_node
    schedule(node, served(node, limit), 10, 11, 12)
    node.advance(13.0)
    if restarts:
        node.restart(clean=False)
    ch = node.channel()
    schedule(node, ch, 0)
    assert ch.get_bodies("q") == [b"10", b"11", b"12", b"0"]
    schedule(node, ch, -1, -2)
    assert counts(node.queue("q")) == (1, 0)


@pytest.mark.parametrize("is_first_worker", [False, True])
def test_a_task_may_arrive_before_its_worker(node, is_first_worker):
    declare(node, ONE) if is_first_worker else served(node, {"x-message-ttl": 0})
    node.restart(clean=True)
    ch = node.channel()
    schedule(node, ch, 10, 11)
    visit(ch)
    node.advance(13.0)
    assert ch.get_bodies("q") == [b"10", b"11"]


def test_an_overflow_spares_due_tasks(any_node):
    node = any_node
    ch = served(node, ONE)
    worker = slow_worker(node.channel())
    schedule(node, ch, 10, 11, 12)
    node.advance(13.0)
    schedule(node, ch, -1, -2, -3)
    assert list(work(worker, 4)) == [10, 11, 12, -3]


@pytest.mark.parametrize("has_worker", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
@long_after(
    2,
    ("limit", "kept"),
    [(ONE, [b"-3"]), (TTL, []), (TTL | GROUPS, []), (TTL | {"x-max-priority": 3}, [])],
)
def test_due_tasks_shield_no_other_message(any_node, limit, kept, restarts, has_worker):
    node = any_node
    schedule(node, served(node, limit), 10, 11, 12)
    node.advance(13.0)
    if restarts:
        node.restart(clean=False)
    ch, worker = node.channel(), node.channel()
    if has_worker:
        slow_worker(worker)
    schedule(node, ch, -1, -2, -3)
    node.advance(2.0)
    assert node.queue("q").ready_count() == 3 - has_worker + len(kept)
    if has_worker:
        assert list(work(worker, 3)) == [10, 11, 12]
    else:
        assert ch.get_bodies("q") == [b"10", b"11", b"12", *kept]


def test_due_tasks_stay_in_the_ready_list_if_nothing_behind_them_can_expire(any_node):
    ch = served(any_node, TTL)
    schedule(any_node, ch, 10, -1, 11, 12)
    any_node.advance(13.0)
    assert any_node.queue("q").find(Schedule).due_tasks.entries.count == 1
    assert ch.get_bodies("q") == [b"10", b"11", b"12"]


def test_a_due_task_shields_no_message_of_a_lower_priority(any_node):
    ch = served(any_node, TTL | {"x-max-priority": 3})
    schedule(any_node, ch, 1, priority=3)
    any_node.advance(1.5)
    ch.publish(b"expires", key="q", properties=Basic.Properties(priority=1))
    any_node.advance(2.0)
    assert any_node.queue("q").ready_count() == 1
    assert ch.get_bodies("q") == [b"1"]


def test_messages_expire_late_while_the_node_cannot_set_more_tasks_aside(node):
    quota, ch = node.broker.context.due_task_quota, served(node, TTL)
    quota.count_max = 2
    schedule(node, ch, 10, 11, 12)
    node.advance(13.0)
    schedule(node, ch, -1)
    node.advance(2.0)
    assert (quota.count, node.queue("q").ready_count()) == (2, 4)
    assert ch.must_get("q", no_ack=True).body == b"10"
    assert node.queue("q").ready_count() == 2
    ch.call(Queue.Purge(queue="q"), Queue.PurgeOk)
    assert quota.count == 0


def test_expired_messages_behind_a_task_do_not_push_it_out(node):
    ch = declare(node, {"x-max-length": 2})
    ch.publish(b"oldest", key="q")
    schedule(node, ch, 10)
    node.advance(11.0)
    policy(node, message_ttl=0)
    with ch.peer.one_write():
        for _ in range(3):
            ch.publish(b"expired", key="q")
    assert ch.get_bodies("q") == [b"10"]


def test_a_new_length_limit_reads_the_expired_messages_behind_a_task():
    node = PagingNode()
    ch = declare(node)
    ch.publish(b"oldest", key="q")
    schedule(node, ch, 10)
    node.advance(11.0)
    policy(node, message_ttl=0)
    schedule(node, ch, *range(-300, 0), size=200)
    press(node)
    policy(node, message_ttl=0, max_length=2)
    assert [int(each) for each in ch.get_bodies("q")] == [10]


def test_a_requeued_task_counts_towards_the_length_limit(any_node):
    node = any_node
    ch = served(node, TTL | ONE)
    schedule(node, ch, 10, 11)
    node.advance(12.0)
    slow_worker(node.channel()).close()
    schedule(node, ch, -1)
    assert ch.get_bodies("q") == [b"11", b"-1"]


@pytest.mark.parametrize("is_set_aside", [False, True])
def test_a_paged_out_due_task_keeps_its_delivery_count(is_set_aside):
    node = PagingNode()
    ch = served(node, TTL)
    schedule(node, ch, 10)
    node.advance(11.0)
    if is_set_aside:
        schedule(node, ch, -1)
    slow_worker(node.channel()).close()
    press(node)
    policy(node, delivery_limit=5)
    assert ch.must_get("q").properties.headers["x-delivery-count"] == 1


def test_a_task_with_its_own_expiration_shields_no_other_message(node):
    ch = served(node)
    schedule(node, ch, 10, expiration="1000")
    node.advance(11.0)
    schedule(node, ch, -1, expiration="1000")
    node.advance(2.0)
    assert counts(node.queue("q")) == (1, 0)


@pytest.mark.long
@pytest.mark.parametrize("limit", [TTL, TTL | GROUPS, ONE])
def test_paged_out_due_tasks_keep_their_order(limit):
    node = PagingNode()
    ch = served(node, limit)
    schedule(node, ch, *range(10, 160), size=200)
    node.advance(161.0)
    schedule(node, ch, -1, -2)
    press(node)
    tasks = node.queue("q").find(Schedule).due_tasks.held_entries()
    assert sum(task.message.is_evicted() for task in tasks) > 100
    assert list(work(slow_worker(ch), 150)) == list(range(10, 160))


def test_due_tasks_that_were_read_ahead_are_not_evicted_again():
    node = PagingNode()
    ch = served(node, TTL)
    schedule(node, ch, *range(10, 20))
    node.advance(21.0)
    schedule(node, ch, -1)
    press(node)
    assert list(work(slow_worker(ch), 1)) == [10]
    press(node)
    tasks = node.queue("q").find(Schedule).due_tasks.held_entries()
    assert [task.message.is_evicted() for task in tasks] == [False] * 8


def test_a_crash_marks_only_the_first_due_tasks_as_redelivered(node):
    node.broker.budget.size = 128
    schedule(node, served(node, TTL), *[10] * 40)
    node.advance(12.0)
    node.restart(clean=False)
    ch = node.channel()
    ch.consume("q")
    assert not any([ch.expect_delivery().redelivered for _ in range(40)][20:])


def test_groups_of_due_tasks_take_turns(node):
    rates = {"x-delivery-rate": "1/s", "x-group-delivery-rate": "100/s", "x-group-limit": 9}
    ch = served(node, TTL | GROUPS | rates)
    schedule(node, ch, 1, 2, 3, 4)
    schedule(node, ch, 5, 6, headers={"customer": "bob"})
    node.advance(7.0)
    ch.consume("q", no_ack=True)
    node.advance(9.0)
    assert [int(ch.expect_delivery().body) for _ in range(6)] == [1, 5, 2, 6, 3, 4]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_new_limit_counts_the_tasks_that_are_already_due(node, restarts):
    schedule(node, served(node), 10, 900)
    node.advance(11.0)
    policy(node, max_length=1)
    if restarts:
        node.restart(clean=True)
    schedule(node, node.channel(), -1)
    assert counts(node.queue("q")) == (1, 1)


@pytest.mark.parametrize("end_term", [kill_leader, lambda cluster: cluster.drain("b")])
def test_due_tasks_use_no_room_on_the_next_leader(cluster, end_term):
    schedule(cluster, visit(declared(cluster, "b", **SCHEDULE, **ONE)), 1, 1, 1, 0)
    cluster.advance(3.0)
    end_term(cluster)
    cluster.advance(1.0)
    assert channel(cluster, "c").get_bodies("q") == [b"1", b"1", b"1", b"0"]


@pytest.mark.parametrize("ttl", [{}, {"x-message-ttl": 0}, {"x-message-ttl": 5000}])
def test_only_its_worker_expires_a_task(any_node, ttl):
    node = any_node
    ch = served(node, ttl)
    for expiration in (None, "1000", "15000"):
        schedule(node, ch, 10, expiration=expiration)
    node.advance(30.0)
    assert ch.get_bodies("q") == [b"10"] * 3


@pytest.mark.parametrize("backoff", [{}, RETRIES])
def test_a_task_that_a_worker_held_before_the_policy_does_not_expire(any_node, backoff):
    node, ch = any_node, any_node.channel()
    ch.declare_queue("q", durable=True, arguments={"x-message-ttl": 5000} | backoff)
    schedule(node, ch, 100)
    worker = consumer(node)
    node.advance(10.0)
    policy(node, schedule_header="eta")
    worker.close()
    node.advance(75.0)
    node.restart(clean=True)
    node.advance(60.0)
    assert node.channel().get_bodies("q") == [b"100"]


@pytest.mark.parametrize("name", ["celery_delayed_3", "shop_celery_delayed_3"])
def test_a_policy_does_not_prolong_the_wait_in_celerys_delay_queues(node, name):
    ch = served(node)
    set_policy(node.broker, "/", "all", ".*", {"schedule-header": "eta"})
    delay = {"x-message-ttl": 8000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    ch.declare_queue(name, arguments=delay)
    headers = {"task": "t", "eta": after(node, 8).isoformat()}
    ch.publish(b"m", key=name, properties=Basic.Properties(headers=headers))
    node.advance(8.1)
    assert ch.get_bodies("q") == [b"m"]


@pytest.mark.parametrize("arguments", [{}, SCHEDULE])
def test_a_deletion_by_age_counts_its_future_tasks(cluster, arguments):
    ch = declared(cluster, "b", **arguments)
    schedule(cluster, ch, 900, 0, 900, timestamp=after(cluster, -100))
    result = Command(cluster, "b", "delete_messages", name="q", where={"older_than": "1m"}).end()
    assert result["warning"] == "the matches include 2 scheduled for the future"
    assert counts(queue(cluster, "b")) == (0, 0)


@pytest.mark.parametrize(("make", "headers"), [(declare, {}), (served, {"lang": None})])
@pytest.mark.parametrize(("limit", "count"), [(ONE, 1), ({"x-message-ttl": 1000}, 0)])
def test_limits_apply_without_a_worker_or_to_other_jobs(node, make, headers, limit, count):
    schedule(node, make(node, limit), 10, 11, headers=headers)
    node.advance(13.0)
    assert counts(node.queue("q")) == (count, 0)


def test_a_due_task_does_not_overtake_higher_priorities(node):
    ch = served(node, {"x-max-priority": 9})
    worker = slow_worker(node.channel())
    schedule(node, ch, 10)
    schedule(node, ch, -1, -2, priority=9)
    node.advance(11.0)
    assert list(work(worker, 3)) == [-1, -2, 10]


def test_a_refused_move_leaves_due_tasks_exempt(cluster):
    ch = visit(declared(cluster, "b", **SCHEDULE, **ONE))
    ch.declare_queue("full", durable=True, arguments={"x-max-length": 0} | REJECTING)
    schedule(cluster, ch, 1, 1, 0)
    cluster.advance(3.0)
    assert "is full" in Command(cluster, "b", "move_messages", name="q", destination="full").end()
    cluster.drain("b")
    assert channel(cluster, "c").get_bodies("q") == [b"1", b"1", b"0"]


def test_a_paged_out_dead_letter_loses_its_link_id_after_a_restart():
    node, link_id = PagingNode(), {"x-link-id": bytearray(b"\1" + bytes(16))}
    dead_letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch = declare(node, {"x-message-ttl": 0} | dead_letters)
    ch.declare_queue("dead", durable=True, arguments={"x-link-ids": True})
    ch.publish(b"first", key="dead", properties=Basic.Properties(delivery_mode=2, headers=link_id))
    schedule(node, ch, 60, 60, 60, headers=link_id | {"task": None})
    press(node)
    node.advance(58.0)
    node.restart(clean=True)
    node.advance(61.0)
    assert node.queue("dead").ready_count() == 4


def test_a_paged_out_due_task_gets_its_share_of_a_channels_prefetch_limit(cluster):
    page_out_everything(cluster.nodes["b"].broker.memory)
    ch = visit(declared(cluster, "b", **SCHEDULE, **GROUPS, **{"x-message-ttl": 60_000}))
    schedule(cluster, ch, 1)
    cluster.advance(2.0)
    schedule(cluster, ch, -1, -2, -3)
    ch.declare_queue("busy", durable=True)
    for _ in range(20):
        ch.publish(b"0", key="busy")
    ch.call(Basic.Qos(prefetch_count=1, global_=True), Basic.QosOk)
    ch.consume("busy")
    delivery, bodies = ch.expect_delivery(), []
    ch.consume("q")
    for _ in range(4):
        cluster.advance(0.2)
        ch.ack(delivery.tag)
        delivery = ch.expect_delivery()
        bodies.append(delivery.body)
    assert b"1" in bodies
