"""pika workers that make the broker hold their output.

Only on a single node is that enough to fill the memory for output.
"""

import threading
import time
from functools import partial

from interop.ordinary.clients import (
    KIB,
    MIB,
    Consumer,
    SlowNetwork,
    fill,
)
from interop.ordinary.deployment import LAST
from interop.ordinary.phases import Phase

# Both are well below `limits.send_timeout_s`.
LOAD_S = 10
WORK_S = 3


def slow_downloads(tenant):
    """Branch offices download exports over slow networks, while another tenant works."""
    other, is_fast = tenant.neighbour(), threading.Event()
    for queue in "events", "tasks":
        fill(other, queue, [100, 500 * KIB, 100])
    tenant.await_phase(Phase.DOWNLOADS_START)
    count, size = (1, 8 * MIB) if tenant.deployment.is_cluster else (3, 22 * MIB)
    networks = {f"exports{each}": SlowNetwork(tenant, LAST, is_fast) for each in range(count)}
    sent = [fill(tenant, queue, [100, size]) for queue in networks]
    offices = [Consumer(tenant, queue, uri=each.uri) for queue, each in networks.items()]
    tenant.require(
        lambda: all(each.downloaded_bytes > 64 * KIB for each in networks.values()),
        "the downloads have begun",
    )
    tenant.await_phase(Phase.SLOW_DOWNLOADS)
    healthy = [
        Consumer(other, "events", node=LAST, prefetch=0, auto_ack=True),
        Consumer(other, "tasks", node=LAST, prefetch=10, acks=False),
    ]
    time.sleep(WORK_S)
    is_served = tenant.soon(lambda: all(len(each.received) == 3 for each in healthy))
    is_first = is_served and all(len(each.received) == 1 for each in offices)
    tenant.check("the neighbour is served first", is_first, True)
    is_fast.set()
    sent += [["0", "1", "2"]] * len(healthy)
    tenant.eventually(lambda: [each.received for each in offices + healthy] == sent)
    tenant.check("deliveries", [each.received for each in offices + healthy], sent)


def model_loaders(tenant):
    """Workers subscribe to large jobs that get one attempt, and load a model before they read."""
    tenant.await_phase(Phase.SLOW_WORKERS)
    count, size = (2, 6 * MIB) if tenant.deployment.is_cluster else (7, 14 * MIB)
    arguments = {"x-queue-type": "quorum", "x-delivery-limit": 0}
    jobs = fill(tenant, "jobs", [size] * count, arguments=arguments)
    loaded = threading.Event()
    # The first worker must not reach the send timeout while the others connect.
    load = partial(loaded.wait, 2 * LOAD_S)
    workers = [Consumer(tenant, "jobs", node=each, load=load) for each in range(count)]
    time.sleep(LOAD_S)
    loaded.set()
    path = f"queues/{tenant.vhost}/jobs"
    tenant.require(lambda: tenant.deployment.api("GET", path)["messages"] == 0, "no job is left")
    done = sorted(job for worker in workers for job in worker.received)
    tenant.check("finished jobs", done, jobs)
    tenant.check("findings", tenant.findings(), [])


def no_prefetch_limit(tenant):
    """A worker takes the whole backlog, and does not read during its first, long job."""
    _work_through_backlog(tenant, auto_ack=False)


def auto_ack(tenant):
    """The same with transient messages and no acks, so a closed connection would lose the jobs."""
    _work_through_backlog(tenant, auto_ack=True)


def _work_through_backlog(tenant, auto_ack):
    def work(_channel, properties):
        time.sleep(WORK_S if properties.message_id == "0" else 0)

    jobs = fill(tenant, "jobs", [100, 100, *[MIB, 100] * 6], persistent=not auto_ack)
    tenant.await_phase(Phase.SLOW_DOWNLOADS)
    worker = Consumer(tenant, "jobs", node=LAST, prefetch=0, auto_ack=auto_ack, work=work)
    tenant.eventually(lambda: jobs[-1] in worker.received)
    tenant.check("deliveries", worker.received, jobs)
