"""Budgets, the order of jobs, and their waits for times and signals."""

import pytest

from amqbroker.runtime.disposal import REFERENCES_PER_UNIT, Disposal
from amqbroker.runtime.scheduler import WORK_PER_TURN, Budget, Continuation, Scheduler, Signal
from tests.support.budgets import SHARE


@pytest.fixture
def scheduler():
    return Scheduler()


def recording_job(phase, calls, name="job"):
    return Continuation(phase, Signal(), lambda: True, lambda: calls.append(name))


def start_bulk_job(phase, shares):
    """Return the items of a scheduled job, which removes one for each unit of work."""
    items = [None] * (shares * SHARE)
    Disposal(phase).add(items, len(items) * REFERENCES_PER_UNIT)
    return items


def test_a_budget_charges_what_it_grants():
    budget = Budget()
    assert (budget.take(0), budget.take(3, 4), budget.used) == (0, 3, 12)
    assert not budget.take_all(WORK_PER_TURN)
    assert (budget.take_all(4), budget.take_one(4), budget.used) == (True, True, 20)
    assert budget.take(WORK_PER_TURN, 4) == (WORK_PER_TURN - 20) // 4
    assert budget.is_spent()


def test_a_spent_budget_still_guarantees_progress():
    budget = Budget()
    budget.charge(3 * WORK_PER_TURN)
    assert (budget.take_one(), budget.take_all(1), budget.take_all(0)) == (False, False, True)
    assert (budget.take(5), budget.take_share(5), budget.take_share(10 * SHARE)) == (1, 5, SHARE)


def test_jobs_take_turns_within_the_budget_of_their_phase(scheduler):
    jobs = [start_bulk_job(scheduler.background, 2) for _ in range(3)]
    for shares_left in ([1, 1, 2], [0, 1, 1], [0, 0, 0]):
        assert scheduler.has_work()
        scheduler.run()
        assert [len(items) / SHARE for items in jobs] == shares_left
    assert not scheduler.has_work()


def test_bulk_work_does_not_delay_commands(scheduler):
    calls = []
    for phase in [scheduler.background, scheduler.requeues] * 10:
        start_bulk_job(phase, 2)
    recording_job(scheduler.commands, calls).schedule()
    scheduler.run()
    assert calls == ["job"]


def test_a_job_runs_once_however_often_it_is_scheduled(scheduler):
    calls = []
    job = recording_job(scheduler.commands, calls)
    for action in (job.schedule, job.schedule, job.cancel, job.schedule):
        action()
    scheduler.finish_jobs()
    assert calls == ["job"]


def test_a_job_runs_at_its_earliest_deadline_but_not_in_the_timer(scheduler):
    calls = []
    job = recording_job(scheduler.background, calls)
    for deadline in (3.0, 1.0, 2.0):
        job.schedule_at(deadline)
    scheduler.finish_jobs()
    scheduler.timers.fire(1.0)
    assert calls == []
    scheduler.run()
    assert (calls, scheduler.timers.next_deadline()) == (["job"], None)


def test_a_cancelled_job_leaves_its_timer_and_its_signal(scheduler):
    calls, signal = [], Signal()
    job = recording_job(scheduler.commands, calls)
    job.schedule()
    job.schedule_at(1.0)
    job.wait_for(signal)
    job.cancel()
    scheduler.run()
    assert (calls, signal.waiters, scheduler.timers.next_deadline()) == ([], {}, None)


def test_a_signal_wakes_its_current_waiters_in_order(scheduler):
    calls, signal = [], Signal()
    jobs = [recording_job(scheduler.commands, calls, name) for name in "abc"]
    for job in jobs:
        job.wait_for(signal)
    jobs[1].wait_for(Signal())
    assert not scheduler.has_work()
    for _ in range(2):
        signal.notify()
        scheduler.run()
    assert calls == ["a", "c"]


def test_a_continuation_waits_again_until_its_condition_holds(scheduler):
    calls, signal, answers = [], Signal(), [True, False]
    Continuation(scheduler.commands, signal, answers.pop, lambda: calls.append(1)).wait_for(signal)
    for expected in ([], [1], [1]):
        signal.notify()
        scheduler.finish_jobs()
        assert calls == expected
