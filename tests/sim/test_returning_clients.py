"""Clients of a dead node can resume immediately on another node."""

import pytest

from tests.sim import mixed, returning_clients


@pytest.mark.parametrize("seed", range(2))
def test_clients_notice_a_pause_and_no_more(seed):
    returning_clients.one_by_one(seed)


@pytest.mark.parametrize("seed", range(2))
def test_clients_get_all_answers_and_messages_whatever_fails(seed):
    mixed.play("returning", seed)
