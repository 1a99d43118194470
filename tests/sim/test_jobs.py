"""Jobs are retried while their queue's leader fails."""

import pytest

from tests.sim import jobs


@pytest.mark.parametrize("seed", [0, 1, 2, 9, 12])
def test_a_failure_costs_a_job_no_attempt(seed):
    assert jobs.fail_over(seed) > 0
