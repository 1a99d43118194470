"""Protocol errors identify the method that caused them."""

from amqbroker.errors import not_found
from amqbroker.sessions.error_source import channel_of, set_failing_method
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Ack, Method
from tests.support.factories import make_message


def test_an_error_records_the_class_and_method_id_of_its_cause() -> None:
    for command, ids in (
        (make_message(), (60, 40)),
        (Ack(3, 1, False), (60, 80)),
        (Method(4, m.QueuePurge()), (50, 30)),
    ):
        error = not_found("no such thing")
        set_failing_method(error, command)
        assert (error.class_id, error.method_id) == ids
        set_failing_method(error, Ack(3, 1, False))
        assert (error.class_id, error.method_id) == ids, "the first word stands"
    assert [channel_of(each) for each in (make_message(), Ack(3, 1, False))] == [1, 3]
    assert channel_of(Method(4, m.QueuePurge())) == 4
