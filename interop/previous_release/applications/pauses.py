"""Clients on the paused node that have no handler for basic.cancel."""

import sys

from interop.previous_release import celery_project
from interop.previous_release.catalog import only_on
from interop.previous_release.clients import open_channel
from interop.previous_release.deployment import CLUSTER, FIRST, PAUSED
from interop.previous_release.patterns.driver import Driver
from interop.previous_release.phases import Phase
from interop.previous_release.tenant import POLL_S
from tests.support.program import Program

# Longer than the pause and the node's return, even on a busy machine.
COUNTDOWN_S = 20


@only_on(CLUSTER)
def tutorial_patterns(tenant):
    """No pattern notices the pause, unless its queue fails over and then has no consumer."""
    tenant.deployment.api("DELETE", f"policies/{tenant.vhost}/all")
    tenant.set_policy({}, "mirrored.*")
    with open_channel(tenant) as channel:
        driver = Driver(channel, [tenant.uri(PAUSED)], tenant.resources, tenant.directory)

        def all_are_served():
            driver.step()
            return not driver.idle(numbers)

        numbers = driver.next_numbers()
        tenant.require(all_are_served, "every pattern is served")
        tenant.await_phase(Phase.PAUSE)
        while not tenant.schedule.advance(tenant.name, Phase.AFTER_PAUSE, POLL_S):
            driver.step()
        numbers = driver.next_numbers()
        tenant.soon(all_are_served)
    tenant.check("idle patterns", driver.idle(numbers), [])
    fates = {each: driver.fate(each) for each in numbers if any(driver.fate(each))}
    fates = {each: fate for each, fate in fates.items() if "mirrored_auto_delete" not in each}
    tenant.check("reconnections and missed messages", fates, {})
    tenant.check("nacks", driver.nacked, 0)


@only_on(CLUSTER)
def celery_control(tenant):
    """A worker, whose control queue is exclusive, still answers after the pause."""
    worker = _start_worker(tenant, PAUSED)
    app = tenant.resources.enter_context(celery_project.create_app(tenant.uri()))

    def answers():
        return app.control.ping(timeout=3, limit=1)

    tenant.require(answers, "the worker answers")
    tenant.await_phase(Phase.AFTER_PAUSE)
    tenant.check("the worker answers", tenant.eventually(answers), True)
    tenant.check("reconnections", bool(worker.find_log("Connection to broker lost")), False)


@only_on(CLUSTER)
def held_countdowns(tenant):
    """A worker runs each task that it holds once, although its unreplicated queue was paused."""
    tenant.deployment.api("DELETE", f"policies/{tenant.vhost}/all")
    with open_channel(tenant, PAUSED) as channel:
        channel.queue_declare(celery_project.QUEUE, durable=True)
    app = tenant.resources.enter_context(celery_project.create_app(tenant.uri()))
    worker = _start_worker(tenant, FIRST)

    def started():
        return sorted(line.split()[1] for line in worker.lines if line.startswith("started "))

    tenant.require(lambda: app.control.ping(timeout=3, limit=1), "the worker answers")
    tenant.await_phase(Phase.FINDINGS)
    # The countdown must not begin long before the pause.
    tenant.eventually(lambda: tenant.schedule.behind(Phase.PAUSE) == [tenant.name])
    ids = ["first", "second", "third"]
    for number, each in enumerate(ids):
        app.send_task("work", ["none"], task_id=each, countdown=COUNTDOWN_S + number)
    tenant.require(lambda: _holds(app, len(ids)), "the worker holds the tasks")
    tenant.await_phase(Phase.AFTER_PAUSE)
    tenant.eventually(lambda: worker.has_exited() or ids[-1] in started())
    tenant.check("started tasks", started(), ids)


def _holds(app, count):
    replies = app.control.inspect(timeout=3, limit=1).scheduled() or {}
    return sum(map(len, replies.values())) == count


def _start_worker(tenant, node):
    command = [sys.executable, "-m", celery_project.__name__, tenant.uri(node)]
    worker = Program(command, log_file=tenant.directory / f"{tenant.name}.log")
    tenant.resources.callback(worker.kill)
    worker.start()
    return worker
