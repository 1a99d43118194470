"""Every event is logged as exactly one line of text or JSON, whatever it contains."""

import io
import json
import logging
import re
from collections.abc import Iterator

import pytest

from amqbroker.runtime.log import LogLine
from amqbroker.server import logs


@pytest.fixture(autouse=True)
def _unconfigured() -> Iterator[None]:
    """Restore the logger's configuration after the test."""
    logger = logging.getLogger(logs.ROOT_LOGGER)
    before = (list(logger.handlers), logger.level, logger.propagate)
    yield
    logger.handlers[:], logger.level, logger.propagate = before[0], before[1], before[2]


def configured(log_format: str, level: str = "info") -> tuple[io.StringIO, logging.Logger]:
    stream = io.StringIO()
    logs.configure(level, log_format, stream)
    return stream, logging.getLogger("amqbroker.test")


def test_a_text_line_has_the_time_level_logger_message_and_fields() -> None:
    stream, logger = configured("text")
    logger.info("client %s", "connected", extra={"peer": "127.0.0.1:1", "user": "ann b", "n": 0})
    assert re.fullmatch(
        r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z INFO amqbroker\.test client connected"
        r' peer=127\.0\.0\.1:1 user="ann b" n=0\n',
        stream.getvalue(),
    )


def test_a_text_line_omits_fields_that_its_message_already_contains() -> None:
    stream, logger = configured("text")
    facts = {"connection": "a:1 -> b:2", "user": "ann", "vhost": "/", "channel": 1}
    logger.info("connection a:1 -> b:2 opened: user 'ann', vhost '/'", extra=facts)
    logger.info("connection a:1 -> b:2, channel 1: no queue 'ann'", extra=facts)
    logger.info("connection a:1 -> b:22, channel 12: user 'anna'", extra=facts)
    assert [line.partition("amqbroker.test ")[2] for line in stream.getvalue().splitlines()] == [
        "connection a:1 -> b:2 opened: user 'ann', vhost '/' channel=1",
        "connection a:1 -> b:2, channel 1: no queue 'ann' user=ann vhost=/",
        "connection a:1 -> b:22, channel 12: user 'anna'"
        ' connection="a:1 -> b:2" user=ann vhost=/ channel=1',
    ]


def test_control_characters_are_escaped_to_prevent_log_injection() -> None:
    stream, logger = configured("text")
    logger.info("hello\nworld", extra={"user": 'a\nb\x1b[2J\u2028 "x" \\', "empty": ""})
    line = stream.getvalue()
    assert line.splitlines() == [line.rstrip("\n")]
    assert r"hello\nworld" in line
    assert r'user="a\nb\x1b[2J\u2028 \"x\" \\"' in line
    assert 'empty=""' in line


def test_a_traceback_is_logged_on_a_single_line() -> None:
    stream, logger = configured("text")
    try:
        raise ValueError("no")
    except ValueError:
        logger.exception("failed")
    line = stream.getvalue()
    assert line.count("\n") == 1
    assert "ValueError: no" in line


def test_a_json_line_has_the_time_level_logger_message_and_fields() -> None:
    stream, logger = configured("json")
    logger.warning("client connected", extra={"peer": "127.0.0.1:1", "channels": 3})
    event = json.loads(stream.getvalue())
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", event.pop("time"))
    assert event == {
        "level": "WARNING",
        "logger": "amqbroker.test",
        "message": "client connected",
        "peer": "127.0.0.1:1",
        "channels": 3,
    }


def test_a_json_line_includes_the_traceback() -> None:
    stream, logger = configured("json")
    try:
        raise ValueError("no")
    except ValueError:
        logger.exception("failed")
    assert "ValueError: no" in json.loads(stream.getvalue())["error"]


@pytest.mark.parametrize(
    ("level", "seen"), [("debug", 4), ("info", 3), ("warning", 2), ("error", 1)]
)
def test_the_log_level_filters_out_less_severe_events(level: str, seen: int) -> None:
    stream, logger = configured("text", level)
    for number in (logging.DEBUG, logging.INFO, logging.WARNING, logging.ERROR):
        logger.log(number, "event")
    assert len(stream.getvalue().splitlines()) == seen


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_core_log_lines_are_formatted_like_logger_records(log_format: str) -> None:
    stream, _ = configured(log_format)
    line = LogLine(logging.WARNING, "100% of\nuser 'ann'", {"user": "ann", "vhost": "a b"})
    logs.write_line(LogLine(logging.DEBUG, "below the level", {}))
    logs.write_line(line)
    logging.getLogger(logs.ROOT_LOGGER).log(line.level, line.text, extra=line.fields)
    from_core, from_logger = re.sub(r"\d{4}-\S+Z", "", stream.getvalue()).splitlines()
    assert from_core == from_logger


def test_an_applications_handler_can_encode_a_line_with_invalid_utf8() -> None:
    stream = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    logging.getLogger(logs.ROOT_LOGGER).handlers[:] = [logging.StreamHandler(stream)]
    key = b"orders.\xff".decode(errors="surrogateescape")
    logs.write_line(LogLine(logging.ERROR, f"no route for '{key}'", {}))
    assert stream.buffer.getvalue() == b"no route for 'orders.\\udcff'\n"


def test_logging_to_a_closed_stream_raises_no_error() -> None:
    stream, _ = configured("text")
    stream.close()
    logs.write_line(LogLine(logging.INFO, "event", {}))


def test_reconfiguring_logging_replaces_the_output_stream() -> None:
    first, _ = configured("text")
    second, logger = configured("text")
    logger.info("event")
    assert first.getvalue() == ""
    assert second.getvalue() != ""


@pytest.mark.parametrize("log_format", ["text", "json"])
@pytest.mark.parametrize(
    "text",
    [
        "traces are sent to https://collector/v1/traces?api-key=s3cret",
        "cannot fetch https://s3cret@provider/keys: refused",
        "Max retries exceeded with url: /v1/traces?a=b&token=s3cret (Caused by a timeout)",
    ],
)
def test_no_line_shows_the_token_of_a_url(log_format: str, text: str) -> None:
    stream, logger = configured(log_format)
    logger.warning("%s", text, exc_info=OSError(text))
    assert "s3cret" not in stream.getvalue()
    assert "***" in stream.getvalue()
