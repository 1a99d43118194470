"""Release version numbers."""

import pytest

from amqbroker.releases import release_for, release_of


@pytest.mark.parametrize(
    ("version", "release"), [("0.3.0", 3), ("0.10.2", 10), ("1.2.0rc1", 102), ("", 0), ("x.y", 0)]
)
def test_releases_have_numbers_that_grow(version, release):
    assert release_of(version) == release


def test_what_all_releases_know_needs_none():
    assert release_for(["x-max-length", "message-ttl"]) == 0
    assert release_for(["x-max-length", "max-publish-rate"]) == 3
