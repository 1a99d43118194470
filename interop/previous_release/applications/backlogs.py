"""Backlogs that grow while the workers are down."""

import itertools
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

from pamqp.commands import Basic, Connection
from pamqp.frame import marshal

from interop.previous_release import raw
from interop.previous_release.catalog import only_on
from interop.previous_release.celery_project import QUEUE, SCHEDULING
from interop.previous_release.clients import Consumer, await_ready_count, fill
from interop.previous_release.deployment import NODE, OVERLAPPING
from interop.previous_release.phases import Phase
from tests.support.client import publish

BATCHES, BATCH_SIZE = 150, 500
COUNTDOWN = timedelta(seconds=2)


@only_on(NODE)
def task_backlog(tenant):
    """Celery tasks with a short countdown collect in a queue whose TTL is a day."""
    tenant.set_policy(SCHEDULING | {"message-ttl": 86_400_000})
    fill(tenant, QUEUE)
    Consumer(tenant, QUEUE).stop()
    tenant.await_phase(Phase.BACKLOG)
    accepted = Counter()
    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(_send_tasks, tenant, accepted)
        is_blocked = False
        while not (is_blocked or sending.done()):
            before = len(accepted)
            advances = tenant.soon(lambda before=before: len(accepted) > before or sending.done())
            is_blocked = not advances and tenant.deployment.has_alarm("memory_used")
        print(tenant.name, f"has sent {accepted.total()} tasks")
        tenant.check("publishers stay blocked", is_blocked, False)
        tenant.await_phase(Phase.AFTER_BACKLOG)
        sending.result()
    await_ready_count(tenant, QUEUE, lambda ready: ready == accepted.total())
    if tenant.deployment.layout == OVERLAPPING:
        tenant.await_phase(Phase.WORKERS_RETURN)
    connected = raw.subscribe(tenant, QUEUE)
    bodies = raw.bodies(connected)
    received = Counter(itertools.islice(bodies, accepted.total()))
    # Without a close, the broker would rightly doubt that the tasks were processed.
    connected.sendall(marshal(Connection.Close(200, "", 0, 0), 0))
    assert raw.gets_reply(connected)
    tenant.check("lost tasks", (accepted - received).total(), 0)


def _send_tasks(tenant, accepted):
    round_trip = COUNTDOWN
    with raw.open_channel(tenant) as connected:
        for number in range(BATCHES):
            if tenant.schedule.phase > Phase.BACKLOG:
                return
            # A task that arrives late is an ordinary message, and the TTL never looks behind it.
            sent_at = datetime.now(UTC)
            eta = (sent_at + min(COUNTDOWN + 5 * round_trip, 5 * COUNTDOWN)).isoformat()
            headers, body = {"lang": "py", "task": "mail.send", "eta": eta}, b"%100d" % number
            task = publish("", QUEUE, body, persistent=True, headers=headers)
            connected.sendall(task * BATCH_SIZE + marshal(Basic.Qos(), 1))
            assert raw.gets_reply(connected, Basic.QosOk, 1)
            accepted[body] = BATCH_SIZE
            round_trip = max(datetime.now(UTC) - sent_at, 0.8 * round_trip)
