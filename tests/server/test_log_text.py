"""The text log format. test_logs.py tests it through the loggers."""

from amqbroker.server.log_text import format_line


def test_a_log_line_has_a_utc_time_and_omits_fields_already_in_its_message() -> None:
    line = format_line(86_400.25, "INFO", "amqbroker", "user 'ann'", {"user": "ann", "port": 1})
    assert line == "1970-01-02T00:00:00.250Z INFO amqbroker user 'ann' port=1"
