"""Jobs are retried while their queue's leader fails."""

import pytest

from tests.sim import jobs
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", [0, 1, 2, 9, 12])
def test_a_failure_costs_a_job_no_attempt(seed):
    assert jobs.fail_over(seed) > 0
