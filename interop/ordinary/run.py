"""Runs the applications together on one deployment, and collects their observations."""

import pprint
import sys
import threading
import time
import traceback
from contextlib import ExitStack

from interop.ordinary.catalog import find_applications
from interop.ordinary.deployment import TIMEOUT_S, deployed
from interop.ordinary.phases import Phase, Schedule
from interop.ordinary.tenant import Tenant
from tests.support.polling import FailedError

APPLICATIONS = find_applications()
PHASE_TIMEOUT_S = 2 * TIMEOUT_S
_OPERATOR = "the operator"


def observe(build, layout, names, directory):
    """Return the observations by `layout/application/name`. Needs a process of its own."""
    directory.mkdir(parents=True)
    sys.stdout = sys.stderr = (directory / "clients.log").open("w", buffering=1)
    with ExitStack() as stack:
        deployment = stack.enter_context(deployed(build, layout, directory))
        schedule = Schedule([_OPERATOR, *names])
        tenants = [Tenant(name, deployment, schedule, directory) for name in names]
        for tenant in tenants:
            tenant.create_vhost()
            stack.enter_context(tenant.resources)
        for tenant in tenants:
            threading.Thread(target=_run_application, args=(tenant,), daemon=True).start()
        _operate(deployment, schedule, tenants)
        observations = {
            f"{layout}/{tenant.name}/{name}": observation
            for tenant in tenants
            for name, observation in tenant.observations.items()
        }
        pprint.pprint(observations, width=200)
        return observations


def _run_application(tenant):
    failure = None
    try:
        with tenant.resources:
            APPLICATIONS[tenant.name](tenant)
            # Stopping its clients earlier would change the findings.
            tenant.await_phase(Phase.PAUSE)
    except Exception as error:
        traceback.print_exc()
        failure = repr(error)
    tenant.check("exception", failure, None)
    tenant.check("interruptions", sorted(tenant.interruptions), [])
    tenant.await_phase(Phase.FINISHED)


def _operate(deployment, schedule, tenants):
    for phase in Phase:
        has_begun = schedule.advance(_OPERATOR, phase, PHASE_TIMEOUT_S)
        deployment.check_nodes()
        if not has_begun:
            raise FailedError(f"{phase.name} still waits for {schedule.behind(phase)}")
        print(time.strftime("%X"), phase.name)
        if phase == Phase.FINDINGS:
            report = deployment.api("GET", "attention")
            for tenant in tenants:
                tenant.note("findings", tenant.findings(report))
                tenant.check("client problems", tenant.client_problems(report), [])
        elif phase == Phase.PAUSE and deployment.is_cluster:
            deployment.pause()
        elif phase == Phase.ROLLING_RESTART and deployment.is_cluster:
            deployment.restart_in_turn()
        elif phase == Phase.FINISHED:
            report = deployment.api("GET", "attention")
            for tenant in tenants:
                tenant.check("client problems at the end", tenant.client_problems(report), [])
