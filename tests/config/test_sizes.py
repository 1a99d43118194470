"""Parsing of integers, sizes and fractions."""

import pytest

from amqbroker.config.sizes import parse_fraction, parse_integer, parse_size


@pytest.mark.parametrize(
    ("text", "number"),
    [("60", 60), ("1_000", 1000), ("-1", -1), ("60_", None), ("6.0", None), ("6B", None)],
)
def test_integers_are_parsed_or_rejected(text: str, number: int | None) -> None:
    assert parse_integer(text) == number


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("512M", 512_000_000),
        ("2G", 2_000_000_000),
        ("512Mi", 512 * 1024**2),
        ("512mib", 512 * 1024**2),
        ("0.5GB", 500_000_000),
        ("1.5 KiB", 1536),
        ("1_000k", 1_000_000),
        ("3TiB", 3 * 1024**4),
        ("7 b", 7),
        ("7", None),
        ("512_MiB", None),
        ("1.5b", None),
        ("5 miles", None),
    ],
)
def test_sizes_are_parsed_with_their_units(text: str, size: int | None) -> None:
    assert parse_size(text) == size


@pytest.mark.parametrize(
    ("text", "part"),
    [("0.4", 0.4), (".4", 0.4), ("40%", 0.4), ("12.5 %", 0.125), ("1", None), ("-0.4", None)],
)
def test_fractions_and_percentages_are_parsed(text: str, part: float | None) -> None:
    assert parse_fraction(text) == part
