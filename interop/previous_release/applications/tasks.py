"""Celery projects with the recommended `schedule-header` policy."""

from kombu.exceptions import OperationalError

from interop.previous_release.celery_project import QUEUE, SCHEDULING, Project
from interop.previous_release.clients import Consumer, await_ready_count, fill
from interop.previous_release.phases import Phase

# Long enough that a task is not yet due when it reaches a busy broker.
COUNTDOWN_S = 5


def celery_throughout(tenant):
    """A worker runs tasks with and without a countdown, through all phases."""
    project, sent = Project(tenant), []
    project.start_worker()
    for name in tenant.traffic():
        project.check_connection()
        try:
            sent += project.send(name, countdown=2 if len(sent) % 2 else None)
        except OperationalError:
            if tenant.schedule.phase < Phase.ROLLING_RESTART:
                raise
    sent += project.send("last")
    tenant.eventually(lambda: not project.not_started(sent))
    tenant.check("lost tasks", project.not_started(sent), [])


def countdowns_and_ttl(tenant):
    """While the worker is busy, due tasks outlive the queue's TTL, and the others expire."""
    _countdowns_beside(tenant, {"message-ttl": 1000}, kept=0)


def countdowns_and_length_limit(tenant):
    """While the worker is busy, due tasks exceed the length limit, and the others obey it."""
    _countdowns_beside(tenant, {"max-length": 3}, kept=3)


def _countdowns_beside(tenant, limit, kept):
    project = Project(tenant)
    project.start_worker(busy=True)
    fill(tenant, "late")
    late = Consumer(tenant, "late").received
    route = {"dead-letter-exchange": "", "dead-letter-routing-key": "late"}
    tenant.set_policy(SCHEDULING | route | limit, QUEUE)
    due = project.send("countdown", 5, countdown=COUNTDOWN_S)
    await_ready_count(tenant, QUEUE, lambda ready: ready + len(late) >= len(due))
    plain = project.send("plain", 8)
    excess = plain[: len(plain) - kept]
    tenant.soon(lambda: set(excess) <= set(late))
    tenant.check("dead letters behind due tasks", [each for each in late if each in plain], excess)
    project.finish_task()
    tenant.eventually(lambda: set(project.not_started(due + plain)) <= set(late))
    tenant.check("countdowns that did not run", project.not_started(due), [])
    tenant.check("lost tasks", sorted(set(project.not_started(plain)) - set(late)), [])


def periodic_tasks(tenant):
    """Tasks have `expires`, so that they are skipped while the worker is busy."""
    project = Project(tenant)
    project.start_worker(busy=True)
    project.send("poll", 3, expires=1)
    await_ready_count(tenant, QUEUE, lambda ready: ready == 0)
    project.finish_task()
    last = project.send("last")
    tenant.eventually(lambda: not project.not_started(last))
    tenant.check("started tasks", project.started()[1:], last)
    tenant.await_phase(Phase.FINDINGS)
    tenant.check("findings", tenant.findings(), [])
    tenant.check("alerts", tenant.alerts(), [])


def stopped_workers(tenant):
    """The workers have stopped, and the queue's TTL drops tasks. That must page someone."""
    project = Project(tenant)
    fill(tenant, QUEUE)
    Consumer(tenant, QUEUE).stop()
    tenant.set_policy(SCHEDULING | {"message-ttl": 1000}, QUEUE)
    project.send("invoice", 3, expires=3600)
    await_ready_count(tenant, QUEUE, lambda ready: ready == 0)
    tenant.soon(tenant.findings)
    tenant.check("findings", tenant.findings(), [f"expired {QUEUE}"])
    tenant.check("alerts", tenant.alerts(), [f"MessagesDropped {QUEUE}"])
