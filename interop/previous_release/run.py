"""Runs the applications together on one deployment, and collects their observations."""

import os
import pprint
import sys
import threading
import time
import traceback
from contextlib import ExitStack

from interop.previous_release.catalog import find_applications
from interop.previous_release.conditions import actions
from interop.previous_release.container import LIMIT_MIB
from interop.previous_release.deployment import TIMEOUT_S, deployed
from interop.previous_release.phases import Phase, Schedule
from interop.previous_release.tenant import Tenant
from tests.support.polling import FailedError

APPLICATIONS = find_applications()
PHASE_TIMEOUT_S = 2 * TIMEOUT_S
# Runs of one build differ by a few large messages in memory, and by a journal file on disk.
TOLERANCE_MIB = 96
SMALL_TOLERANCE_MIB = 24
_OPERATOR = "the operator"


def observe(build, layout, names, directory):
    """Return the observations by `layout/application/name`. Needs a process of its own."""
    directory.mkdir(parents=True)
    sys.stdout = sys.stderr = (directory / "clients.log").open("w", buffering=1)
    with ExitStack() as stack:
        deployment = stack.enter_context(deployed(build, layout, directory))
        # The client libraries trust the certificates that OpenSSL trusts by default.
        os.environ["SSL_CERT_FILE"] = deployment.authority.file
        schedule = Schedule([_OPERATOR, *names])
        tenants = [Tenant(name, deployment, schedule, directory) for name in names]
        for tenant in tenants:
            tenant.create_vhost()
            stack.enter_context(tenant.resources)
        for tenant in tenants:
            threading.Thread(target=_run_application, args=(tenant,), daemon=True).start()
        resources = Tenant("resources", deployment, schedule, directory)
        _operate(deployment, schedule, tenants, resources)
        observations = {
            f"{layout}/{tenant.name}/{name}": observation
            for tenant in [*tenants, resources]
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


def _measure(deployment, phase, resources):
    peak_mib = deployment.measure_peak_mib()
    print(time.strftime("%X"), phase.name, f"(peak so far: {peak_mib} MiB)")
    if phase == Phase.BEFORE_BACKLOG:
        resources.note("peak MiB of memory with small messages", peak_mib, SMALL_TOLERANCE_MIB)
    elif phase == Phase.RESOURCES:
        resources.note("peak MiB of memory", peak_mib, TOLERANCE_MIB)
        resources.note("final MiB on disk", resources.steady(deployment.data_mib), TOLERANCE_MIB)
    elif phase == Phase.FINISHED:
        resources.check("MiB beyond the container", max(0, peak_mib - LIMIT_MIB), 0)


def _operate(deployment, schedule, tenants, resources):
    for phase in Phase:
        has_begun = schedule.advance(_OPERATOR, phase, PHASE_TIMEOUT_S)
        deployment.check_nodes()
        if not has_begun:
            raise FailedError(f"{phase.name} still waits for {schedule.behind(phase)}")
        _measure(deployment, phase, resources)
        if phase in (Phase.FINDINGS, Phase.BEFORE_KILL, Phase.FINISHED):
            for each in deployment.api("GET", "attention?notes=true")["findings"]:
                print("finding:", *map(each.get, ("severity", "kind", "vhost", "name", "count")))
        for action in actions(deployment).get(phase, ()):
            action()
        if phase == Phase.FINDINGS:
            report, firing = deployment.api("GET", "attention"), deployment.alerts()
            for tenant in tenants:
                tenant.note("findings", tenant.findings(report))
                tenant.note("alerts", tenant.alerts(firing))
                tenant.check("client problems", tenant.client_problems(report), [])
        elif phase == Phase.FINISHED:
            report = deployment.api("GET", "attention")
            for tenant in tenants:
                tenant.check("client problems at the end", tenant.client_problems(report), [])
