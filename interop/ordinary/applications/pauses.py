"""Clients on the paused node that have no handler for basic.cancel."""

import sys

from interop.ordinary import celery_project
from interop.ordinary.catalog import only_on
from interop.ordinary.clients import open_channel
from interop.ordinary.deployment import CLUSTER, PAUSED
from interop.ordinary.patterns.driver import Driver
from interop.ordinary.phases import Phase
from interop.ordinary.tenant import POLL_S
from tests.support.program import Program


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
    command = [sys.executable, "-m", celery_project.__name__, tenant.uri(PAUSED)]
    worker = Program(command, log_file=tenant.directory / f"{tenant.name}.log")
    tenant.resources.callback(worker.kill)
    worker.start()
    app = tenant.resources.enter_context(celery_project.create_app(tenant.uri()))

    def answers():
        return app.control.ping(timeout=3, limit=1)

    tenant.require(answers, "the worker answers")
    tenant.await_phase(Phase.AFTER_PAUSE)
    tenant.check("the worker answers", tenant.eventually(answers), True)
    tenant.check("reconnections", bool(worker.find_log("Connection to broker lost")), False)
