"""The data directory of every earlier release opens with all its contents."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from amqbroker.testing import broker

from .data import HERE, REMEMBERED_IDS, contents, unpack
from .make_data import connected, publish

RELEASES = [file.stem.removeprefix("data-") for file in sorted(HERE.glob("data-*.json"))]


def lost(was: object, now: object, path: str = "") -> Iterator[str]:
    """What is gone or different; there may be more than there was in a table."""
    if isinstance(was, dict) and isinstance(now, dict):
        for key, value in was.items():
            yield from lost(value, now.get(key, "nothing"), f"{path}/{key}")
    elif isinstance(was, list) and isinstance(now, list) and len(was) == len(now):
        for place, value in enumerate(was):
            yield from lost(value, now[place], f"{path}[{place}]")
    elif was != now:
        yield f"{path}: was {was!r}, is {now!r}"


@pytest.mark.parametrize("release", RELEASES)
def test_all_that_a_release_left_is_found(release: str, tmp_path: Path) -> None:
    expected = json.loads((HERE / f"data-{release}.json").read_text())
    folder = unpack(release, tmp_path)
    for start in ("the first start", "the next start"):
        with broker(data_dir=str(folder)) as running:
            found = contents(running)
        assert not list(lost(expected, found)), start
        # What was deleted, or had to go with the process, is not back.
        for part in ("messages", "definitions", "delayed"):
            assert found[part].keys() == expected[part].keys(), (start, part)
        assert found["definitions"]["queues"].keys() == expected["definitions"]["queues"].keys()


@pytest.mark.parametrize("release", RELEASES[RELEASES.index("0.3.0") :])
def test_remembered_ids_still_match(release: str, tmp_path: Path) -> None:
    with broker(data_dir=str(unpack(release, tmp_path))) as running, connected(running) as channel:
        for value in (*REMEMBERED_IDS, "new"):
            publish(
                channel, "once", repr(value).encode(), headers={"x-deduplication-header": value}
            )
        assert channel.basic_get("once")[2] == b"'new'"


def test_a_loss_is_seen() -> None:
    was = {"queue": [{"body": "1"}, {"body": "2"}], "user": "ann"}
    assert not list(lost(was, {**was, "more": 1}))
    assert list(lost(was, {"queue": [{"body": "1"}, {"body": "3"}]})) == [
        "/queue[1]/body: was '2', is '3'",
        "/user: was 'ann', is 'nothing'",
    ]
    assert list(lost(was["queue"], [{"body": "1"}]))
