"""Encoding of settings in a queue's definition, including definitions from older releases."""

import pytest

from amqbroker.queues.rules.settings import HISTORY_MAX, Settings, read_settings
from amqbroker.releases import FIRST_RELEASE_BY_FEATURE


@pytest.fixture(autouse=True)
def new_argument(monkeypatch):
    """Register `x-novelty` as an argument that was introduced in release 0.3."""
    monkeypatch.setitem(FIRST_RELEASE_BY_FEATURE, "novelty", 3)


@pytest.mark.parametrize(
    "settings",
    [
        Settings({}),
        Settings({"x-max-length": 1}),
        Settings({"x-max-length": 1}, is_paused=True),
        Settings({"x-novelty": 1}),
        Settings({"x-max-length": 2}, {"x-max-length": 1}),
        Settings({}, {"x-novelty": 1}),
        Settings({}, {"x-novelty": 1}, is_paused=True),
        Settings({"x-novelty": 1}, {}),
    ],
)
def test_settings_round_trip_through_their_table(settings):
    assert read_settings(settings.to_table()) == settings


def test_an_argument_that_an_earlier_release_ignored_has_no_effect():
    stored = {"arguments": {"x-novelty": 1, "x-max-length": 2}}
    settings = read_settings(stored)
    assert settings.arguments == {"x-max-length": 2}
    # The application can still declare it, and earlier releases can still lead the queue.
    assert settings.declared_arguments == stored["arguments"]
    assert settings.to_table() == stored


@pytest.mark.parametrize(
    ("settings", "needs"),
    [
        (Settings({"x-max-length": 1}), None),
        (Settings({"x-novelty": 1}), 3),
        (Settings({}, is_paused=True), 3),
        (Settings({"x-max-length": 2}, {}), 3),
    ],
)
def test_a_definition_records_the_minimum_release_that_it_needs(settings, needs):
    assert settings.to_table().get("needs") == needs


def test_argument_history_keeps_the_original_and_the_most_recent_versions():
    settings = Settings({"n": 0}, history=tuple({"n": n} for n in range(1, HISTORY_MAX + 1)))
    settings = settings.with_arguments({"n": -1}).with_arguments({"n": -2})
    assert [each["n"] for each in settings.previous_arguments()] == [
        0,
        *range(2, HISTORY_MAX + 1),
        -1,
    ]
    assert read_settings(settings.to_table()) == settings
