"""Log records carry the fields that structured logging needs."""

from amqbroker.runtime import log
from tests.support.factories import make_broker


def test_log_levels_match_the_logging_module() -> None:
    assert [log.DEBUG, log.INFO, log.WARNING, log.ERROR] == [10, 20, 30, 40]


def test_a_log_line_keeps_its_structured_fields() -> None:
    broker = make_broker()
    broker.log(log.WARNING, "connection a -> b: late", connection="a -> b", channel=3)
    line = broker.context.log_lines[0]
    assert (line.level, line.text) == (log.WARNING, "connection a -> b: late")
    assert line.fields == {"connection": "a -> b", "channel": 3}
