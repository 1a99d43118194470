"""Jobs are retried while their queue's leader fails."""

import pytest

from tests.sim import jobs


# With seed 2115, a connection reset loses a delivery.
@pytest.mark.parametrize("seed", [0, 1, 2, 9, 12, 2115])
def test_a_failure_costs_a_job_no_attempt(seed):
    assert jobs.fail_over(seed) > 0
