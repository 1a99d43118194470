"""Log records as plain data. The core produces them and the I/O layer writes them."""

import logging
from typing import Final, final

DEBUG: Final = logging.DEBUG
INFO: Final = logging.INFO
WARNING: Final = logging.WARNING
ERROR: Final = logging.ERROR


@final
class LogLine:
    """One log record. `fields` are passed unchanged to structured logs."""

    def __init__(self, level: int, text: str, fields: dict[str, object]) -> None:
        self.level = level
        self.text = text
        self.fields = fields
