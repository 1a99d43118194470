"""Message deduplication by id."""

from pamqp.commands import Basic, Tx

from .marks import differs_on_reference

DIFFERS = differs_on_reference("a plug-in of RabbitMQ has it")
ONCE = {"x-message-deduplication": True}


def publish(ch, queue, body):
    """Publish a message whose id is its body."""
    headers = {"x-deduplication-header": body.decode()}
    properties = Basic.Properties(delivery_mode=2, headers=headers)
    ch.publish(body, key=queue, properties=properties)


def declare(bench):
    ch, queue = bench.channel(), bench.name()
    ch.declare_queue(queue, durable=True, arguments=ONCE)
    return ch, queue


@DIFFERS
def test_a_duplicate_message_is_dropped(bench):
    ch, queue = declare(bench)
    ch.confirm()
    for body in (b"1", b"2", b"1"):
        publish(ch, queue, body)
    ch.expect_confirms(3)
    assert ch.get_bodies(queue) == [b"1", b"2"]
    publish(ch, queue, b"1")
    ch.expect_confirms(4, first=4)
    assert ch.get(queue) is None


@DIFFERS
def test_ids_survive_a_restart(memory_bench):
    bench = memory_bench
    ch, queue = declare(bench)
    ch.confirm()
    publish(ch, queue, b"1")
    ch.expect_confirms(1)
    bench.broker.restart(clean=False)
    ch = bench.channel()
    publish(ch, queue, b"1")
    publish(ch, queue, b"2")
    ch.wait_ready(queue, 2)
    assert ch.get_bodies(queue) == [b"1", b"2"]


@DIFFERS
def test_a_repeated_transaction_publishes_one_result(bench):
    """A worker missed the commit-ok, so it processes its input and commits the result again."""
    _, queue = declare(bench)
    for _ in range(2):
        ch = bench.channel()
        ch.call(Tx.Select(), Tx.SelectOk)
        publish(ch, queue, b"1")
        ch.call(Tx.Commit(), Tx.CommitOk)
    assert ch.get_bodies(queue) == [b"1"]
