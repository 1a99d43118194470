"""Simulated runs can be compared by their hashes."""

import pytest

from tests.sim import hashes, members


def hash_of(seed):
    with hashes.listening() as heard:
        members.play(seed, steps=50)
    return heard.hexdigest()


@pytest.mark.long
def test_a_run_hash_is_reproducible_and_depends_on_the_seed():
    assert hash_of(1) == hash_of(1) != hash_of(2)
