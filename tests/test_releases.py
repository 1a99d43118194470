"""Release version numbers."""

import pytest

from amqbroker import __version__
from amqbroker.queue_options import OPTIONS
from amqbroker.releases import OLDEST_PEER_RELEASE, release_for, release_of
from tests.promises.releases import RELEASE_COMMITS


@pytest.mark.parametrize(
    ("version", "release"), [("0.3.0", 3), ("0.10.2", 10), ("1.2.0rc1", 102), ("", 0), ("x.y", 0)]
)
def test_a_version_string_maps_to_an_ordered_release_number(version, release):
    assert release_of(version) == release


def test_only_newer_features_require_a_minimum_release():
    assert release_for(["x-max-length", "message-ttl"]) == 0
    assert release_for(["x-max-length", "max-publish-rate"]) == 3


def test_the_oldest_peer_is_the_previous_release():
    earlier = [each for each in map(release_of, RELEASE_COMMITS) if each < release_of(__version__)]
    assert earlier[-1] == OLDEST_PEER_RELEASE


def test_no_queue_option_is_newer_than_the_package():
    """Every cluster of this version would refuse such an option."""
    for name, option in OPTIONS.items():
        since = max(option.first_release, option.first_release_with_list)
        assert since <= release_of(__version__), (
            f"{name} needs release {since}, but the version is {__version__}: "
            "first carry out steps 7 and 8 of docs/internals/RELEASING.md"
        )
