"""Logging to standard error, one line per event, as text or JSON.

All loggers are children of `amqbroker`. Structured fields go in `extra`, not in the message:

    logger.info("client connected", extra={"peer": "10.0.0.1:40000", "user": "ann"})
"""

import logging
import sys
import time
from typing import Final, TextIO, final, override

from amqbroker.runtime.log import LogLine
from amqbroker.server.log_text import format_field, format_line, timestamp
from amqbroker.server.systemd import level_prefixes
from amqbroker.text.redaction import without_url_credentials

ROOT_LOGGER: Final = "amqbroker"

# The standard attributes of a LogRecord. Any other attribute was passed in `extra`.
_STANDARD_ATTRIBUTES: Final = frozenset(
    logging.LogRecord("", 0, "", 0, "", (), None).__dict__.keys()
    | {"asctime", "message", "taskName"}
)

_logger: Final = logging.getLogger(ROOT_LOGGER)


def configure(level: str, log_format: str, stream: TextIO | None = None) -> None:
    """Send the broker's log to `stream` (default: standard error), replacing any earlier handler.

    `level` is debug, info, warning or error; `log_format` is text or json.
    """
    stream = sys.stderr if stream is None else stream
    _logger.handlers[:] = [_json_handler(stream) if log_format == "json" else TextHandler(stream)]
    set_level(level)
    _logger.propagate = False


def set_level(level: str) -> None:
    """Set the minimum level of logged events."""
    _logger.setLevel(level.upper())


def disable_caller_info() -> None:
    """Speed up logging in the whole process by not collecting caller, thread or process details."""
    logging._srcfile = None
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False


def write_line(line: LogLine) -> None:
    """Log a line from the core.

    Passing a LogRecord through `logging` takes a tenth of the time needed to open a connection, so
    the line goes directly to the text handler unless another handler could receive it.
    """
    handlers = _logger.handlers
    if len(handlers) != 1 or not isinstance(handlers[0], TextHandler) or _logger.propagate:
        # A routing key need not be UTF-8, and other handlers may fail to encode its surrogates.
        text = line.text.encode(errors="backslashreplace").decode()
        _logger.log(line.level, text, extra=line.fields)
    elif _logger.isEnabledFor(line.level):
        handlers[0].write_line(line)


@final
class TextHandler(logging.StreamHandler[TextIO]):
    """The handler for the text log format."""

    def __init__(self, stream: TextIO) -> None:
        super().__init__(stream)
        self._prefixes = level_prefixes(stream)

    @override
    def format(self, record: logging.LogRecord) -> str:
        """Format a record as a single line, escaping the newlines in any traceback."""
        fields = {
            key: value for key, value in vars(record).items() if key not in _STANDARD_ATTRIBUTES
        }
        text = self._prefixes.get(record.levelno, "") + format_line(
            record.created, record.levelname, record.name, record.getMessage(), fields
        )
        if record.exc_info:
            traceback = logging.Formatter().formatException(record.exc_info)
            text = f"{text} {format_field('error', traceback)}"
        return without_url_credentials(text)

    def write_line(self, line: LogLine) -> None:
        """Write a line from the core. As in `emit`, a broken stream does not stop the broker."""
        level = logging.getLevelName(line.level)
        text = format_line(time.time(), level, ROOT_LOGGER, line.text, line.fields)
        assert self.lock is not None
        try:
            with self.lock:
                self.stream.write(self._prefixes.get(line.level, "") + text + self.terminator)
                self.stream.flush()
        except OSError, ValueError:
            pass


def _json_handler(stream: TextIO) -> logging.Handler:
    # Imported lazily, so that a broker that logs as text starts faster.
    from pythonjsonlogger.json import JsonFormatter

    prefixes = level_prefixes(stream)

    class Formatter(JsonFormatter):
        """Formats an event as a JSON object with time, level, logger, message and extra fields."""

        @override
        def format(self, record: logging.LogRecord) -> str:
            return prefixes.get(record.levelno, "") + without_url_credentials(
                super().format(record)
            )

        @override
        def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:
            return timestamp(record.created)

    formatter = Formatter(
        "%(asctime)s %(levelname)s %(name)s %(message)s",
        rename_fields={
            "asctime": "time",
            "levelname": "level",
            "name": "logger",
            "exc_info": "error",
        },
    )
    handler = logging.StreamHandler(stream)
    handler.setFormatter(formatter)
    return handler
