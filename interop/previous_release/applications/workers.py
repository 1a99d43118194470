"""pika workers that make the broker hold their output.

Only on a single node is that enough to fill the memory for output.
"""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from interop.previous_release import raw
from interop.previous_release.catalog import only_on
from interop.previous_release.clients import (
    KIB,
    MIB,
    Consumer,
    SlowNetwork,
    check_fates,
    fill,
    open_channel,
)
from interop.previous_release.deployment import LAST, NODE
from interop.previous_release.phases import Phase

# Both are well below `limits.send_timeout_s`.
LOAD_S = 10
WORK_S = 3


def slow_downloads(tenant):
    """Branch offices download exports over slow networks, while another tenant works."""
    _download(tenant, Phase.DOWNLOADS_START, Phase.DOWNLOADS_START, Phase.SLOW_DOWNLOADS)


@only_on(NODE)
def slow_downloads_in_disk_alarm(tenant):
    _download(tenant, Phase.BEFORE_DISK_ALARM, Phase.DISK_ALARM, Phase.DISK_ALARM)


@only_on(NODE)
def slow_downloads_with_tls(tenant):
    """The downloads outlast the heartbeat timeout."""
    _download(tenant, Phase.BEFORE_TLS, Phase.BEFORE_TLS, Phase.TLS, until=Phase.BEFORE_KILL)


def _download(tenant, filling, starting, working, until=Phase.START):
    other, is_fast = tenant.neighbour(), threading.Event()
    tenant.await_phase(filling)
    for queue in "events", "tasks":
        fill(other, queue, [100, 500 * KIB, 100])
    fill(other, "photos", [1536 * KIB] * 3)
    count, size = (1, 8 * MIB) if tenant.deployment.is_cluster else (3, 22 * MIB)
    networks = {f"exports{each}": SlowNetwork(tenant, LAST, is_fast) for each in range(count)}
    sent = [fill(tenant, queue, [100, size]) for queue in networks]
    tenant.await_phase(starting)
    offices = [Consumer(tenant, queue, uri=each.uri) for queue, each in networks.items()]
    tenant.require(
        lambda: all(each.downloaded_bytes > 64 * KIB for each in networks.values()),
        "the downloads have begun",
    )
    tenant.await_phase(working)
    healthy = {
        "photos": Consumer(other, "photos", node=LAST),
        "events": Consumer(other, "events", node=LAST, prefetch=0, auto_ack=True),
        "tasks": Consumer(other, "tasks", node=LAST, prefetch=10, acks=False),
    }
    time.sleep(WORK_S)
    tenant.soon(lambda: all(len(each.received) == 3 for each in healthy.values()))
    for queue, worker in healthy.items():
        is_first = len(worker.received) == 3 and all(len(each.received) == 1 for each in offices)
        tenant.check(f"the neighbour gets its {queue} first", is_first, True)
    tenant.await_phase(until)
    is_fast.set()
    sent += [["0", "1", "2"]] * len(healthy)
    consumers = [*offices, *healthy.values()]
    tenant.eventually(lambda: [each.received for each in consumers] == sent)
    tenant.check("deliveries", [each.received for each in consumers], sent)


@only_on(NODE)
def large_auto_ack(tenant):
    """An auto-ack consumer takes large messages at full speed, beside two on slow networks."""
    tenant.await_phase(Phase.LARGE_AUTO_ACK)
    is_fast = threading.Event()
    networks = {f"remote{each}": SlowNetwork(tenant, LAST, is_fast) for each in range(2)}
    sent = [fill(tenant, queue, [22 * MIB, 100]) for queue in networks]
    videos = fill(tenant, "local", [6 * MIB, 100] * 10)
    slow = [
        Consumer(tenant, queue, uri=each.uri, auto_ack=True) for queue, each in networks.items()
    ]
    have_begun = tenant.soon(
        lambda: all(each.downloaded_bytes > 64 * KIB for each in networks.values())
    )
    tenant.check("the slow ones download together", have_begun, True)
    fast = Consumer(tenant, "local", auto_ack=True)
    is_served = all(tenant.soon(partial(fast.received.count, each)) for each in videos)
    is_first = is_served and not any(each.received for each in slow)
    tenant.check("the fast one finishes first", is_first, True)
    is_fast.set()
    tenant.eventually(lambda: [each.received for each in [*slow, fast]] == [*sent, videos])
    tenant.check("deliveries", [each.received for each in [*slow, fast]], [*sent, videos])


@only_on(NODE)
def auto_ack_in_restart(tenant):
    """Auto-ack workers of large jobs are busy until the broker begins a clean stop.

    Their network is congested for six seconds, once they have received more than the broker's
    memory for output. A broker that has sent more than that cannot finish by luck.
    """
    network, downloaded_bytes = threading.Lock(), 0

    def delay(size):
        nonlocal downloaded_bytes
        with network:
            downloaded_bytes += size
            if 64 * MIB < downloaded_bytes < 88 * MIB:
                time.sleep(size / (4 * MIB))

    def ready_count():
        with open_channel(tenant) as channel:
            return channel.queue_declare("jobs", passive=True).method.message_count

    def read(worker):
        tenant.deployment.stop_has_begun.wait()
        return sum(1 for _ in raw.bodies(worker, delay))

    tenant.await_phase(Phase.LAST_JOBS)
    jobs = fill(tenant, "jobs", [14 * MIB] * 10)
    with ThreadPoolExecutor(len(jobs)) as pool:
        counts = pool.map(read, [raw.subscribe(tenant, "jobs") for _ in jobs])
        try:
            tenant.steady(ready_count)
        finally:
            tenant.await_phase(Phase.BEFORE_TLS)
    tenant.check("lost jobs", max(0, len(jobs) - sum(counts) - ready_count()), 0)
    tenant.deployment.api("DELETE", f"queues/{tenant.vhost}/jobs")


@only_on(NODE)
def unacknowledged_jobs(tenant):
    """A worker holds jobs through a restart and a kill, and then another one does them."""
    tenant.await_phase(Phase.BEFORE_RESTART)
    jobs = fill(tenant, "jobs", [100, MIB] * 3)
    holder = Consumer(tenant, "jobs", prefetch=4, acks=False)
    tenant.require(lambda: len(holder.received) == 4, "the worker holds its jobs")
    tenant.await_phase(Phase.END)
    holder.stop()
    holder.received.clear()
    check_fates(tenant, jobs, holder, Consumer(tenant, "jobs"))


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

    tenant.await_phase(Phase.EXPORT)
    jobs = fill(tenant, "jobs", [100, 100, *[MIB, 100] * 6], persistent=not auto_ack)
    tenant.await_phase(Phase.SLOW_DOWNLOADS)
    worker = Consumer(tenant, "jobs", node=LAST, prefetch=0, auto_ack=auto_ack, work=work)
    tenant.eventually(lambda: jobs[-1] in worker.received)
    tenant.check("deliveries", worker.received, jobs)
