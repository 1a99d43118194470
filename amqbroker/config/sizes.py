"""Parsing of integers, sizes and fractions: `1_000`, `512MiB`, `2G`, `0.5 GB`, `0.4`, `40%`.

Units are case-insensitive and follow RabbitMQ 3.13 and Kubernetes: `M` and `MB` are 1,000,000
bytes, while `Mi` and `MiB` are 1,048,576.

Source: RabbitMQ's `rabbit_resource_monitor_misc:parse_information_unit`.
"""

import re
from decimal import Decimal
from typing import Final

_DIGITS: Final = r"[0-9]+(?:_[0-9]+)*"
_INTEGER: Final = re.compile(rf"[+-]?{_DIGITS}")
_SIZE: Final = re.compile(rf"({_DIGITS}(?:\.[0-9]+)?)\s*([kmgtp])(i?)b?", re.IGNORECASE)
_BYTES: Final = re.compile(rf"({_DIGITS})\s*b", re.IGNORECASE)
_FRACTION: Final = re.compile(r"[0-9]*\.[0-9]+")
_PERCENT: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*%")
_UNIT_PREFIXES: Final = "kmgtp"


def parse_integer(text: str) -> int | None:
    """Parse an integer without a unit. Return None if the syntax does not match."""
    return int(text) if _INTEGER.fullmatch(text) else None


def parse_size(text: str) -> int | None:
    """Convert a size with a unit to bytes. Return None if the syntax does not match."""
    match = _SIZE.fullmatch(text)
    if match is not None:
        power = _UNIT_PREFIXES.index(match[2].lower()) + 1
        return int(Decimal(match[1]) * (1024 if match[3] else 1000) ** power)
    match = _BYTES.fullmatch(text)
    return int(match[1]) if match is not None else None


def parse_fraction(text: str) -> float | None:
    """Parse a fraction such as `0.4` or `40%`. Return None if the syntax does not match."""
    if _FRACTION.fullmatch(text):
        return float(text)
    match = _PERCENT.fullmatch(text)
    return float(Decimal(match[1]) / 100) if match is not None else None
