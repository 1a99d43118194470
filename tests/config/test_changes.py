"""Comparing configurations, and applying changes without a restart."""

import pytest

from amqbroker.config import Config, environment_variables, load
from amqbroker.config.changes import (
    SETTINGS_NEEDING_RESTART,
    changed_settings,
    reloaded_config,
    with_log_level,
)


def test_changed_settings_are_listed_by_path() -> None:
    before = load(options={"users": [{"name": "a", "password": "a"}]})
    after = load(
        options={
            "listeners": ["127.0.0.1:1"],
            "users": [{"name": "a", "password": "b"}],
            "limits": {"frame_max": 4096},
            "log": {"level": "debug"},
        }
    )
    expected = ["limits.frame_max", "listeners", "log.level", "users"]
    assert changed_settings(before, after) == expected
    assert changed_settings(before, before) == []


def test_a_reload_keeps_the_old_values_of_settings_that_need_a_restart() -> None:
    before = load(options={"data_dir": "/a", "store": {"settle_delay_ms": 1}})
    after = load(
        options={
            "data_dir": "/b",
            "listeners": ["127.0.0.1:1"],
            "store": {"settle_delay_ms": 2, "journal_pending_bytes_max": "1MiB"},
            "tls": {"mechanisms": ["EXTERNAL"], "ciphers": "x"},
        }
    )
    taken = reloaded_config(before, after)
    assert changed_settings(before, taken) == ["store.journal_pending_bytes_max", "tls.ciphers"]
    assert all(path in SETTINGS_NEEDING_RESTART for path in changed_settings(taken, after))


def test_the_restart_list_names_only_existing_settings() -> None:
    known = {".".join(path) for path in environment_variables().values()}
    assert set(SETTINGS_NEEDING_RESTART) <= known


def test_with_log_level_accepts_only_known_levels() -> None:
    assert with_log_level(Config(), "error").log.level == "error"
    with pytest.raises(ValueError, match="loud"):
        with_log_level(Config(), "loud")
