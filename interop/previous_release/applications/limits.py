"""Applications that a tighter limit on a stop, on the spool or on reads from disk could harm."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from interop.previous_release import raw
from interop.previous_release.catalog import only_on
from interop.previous_release.clients import KIB, MIB, Consumer, SlowNetwork, fill, open_channel
from interop.previous_release.deployment import FIRST, NODE
from interop.previous_release.phases import Phase
from tests.support.client import publish

# Longer than `docker stop` waits, and shorter than systemd and Kubernetes do.
BUSY_S = 12


def _ready_count(tenant, queue):
    with open_channel(tenant) as channel:
        return channel.queue_declare(queue, passive=True).method.message_count


@only_on(NODE)
def long_jobs_in_restart(tenant):
    """Auto-ack workers of large jobs read nothing until long after a clean stop has begun."""

    def read(worker):
        tenant.deployment.stop_has_begun.wait()
        time.sleep(BUSY_S)  # The worker's job.
        return sum(1 for _ in raw.bodies(worker))

    tenant.await_phase(Phase.LAST_JOBS)
    jobs = fill(tenant, "jobs", [14 * MIB] * 3)
    with ThreadPoolExecutor(len(jobs)) as pool:
        counts = pool.map(read, [raw.subscribe(tenant, "jobs") for _ in jobs])
        try:
            tenant.steady(lambda: _ready_count(tenant, "jobs"))
        finally:
            tenant.await_phase(Phase.BEFORE_TLS)
    tenant.check("lost jobs", max(0, len(jobs) - sum(counts) - _ready_count(tenant, "jobs")), 0)
    tenant.deployment.api("DELETE", f"queues/{tenant.vhost}/jobs")


@only_on(NODE)
def large_jobs_in_disk_alarm(tenant):
    """During a disk alarm, a worker takes jobs that are as large as five slow downloads."""
    tenant.await_phase(Phase.BEFORE_DISK_ALARM)
    exports, jobs = fill(tenant, "exports", [14 * MIB] * 5), fill(tenant, "jobs", [14 * MIB] * 2)
    tenant.await_phase(Phase.DISK_ALARM)
    is_fast = threading.Event()
    networks = [SlowNetwork(tenant, FIRST, is_fast) for _ in exports]
    offices = [Consumer(tenant, "exports", uri=each.uri) for each in networks]
    have_begun = tenant.soon(lambda: all(each.downloaded_bytes > 64 * KIB for each in networks))
    tenant.check("the downloads run together", have_begun, True)
    worker = Consumer(tenant, "jobs")
    is_served = tenant.soon(lambda: worker.received == jobs)
    is_first = is_served and not any(each.received for each in offices)
    tenant.check("the worker finishes first", is_first, True)
    is_fast.set()
    tenant.require(lambda: all(each.received for each in offices), "the downloads have ended")


@only_on(NODE)
def large_backlog_beside_an_upload(tenant):
    """A worker takes videos from disk while the upload of another one pauses halfway."""
    tenant.await_phase(Phase.CONCURRENT_UPLOADS)
    videos = fill(tenant, "videos", [40 * MIB] * 2)
    tenant.await_phase(Phase.LARGE_EXPORT)
    upload = publish("", "videos", bytes(40 * MIB), persistent=True)
    sender = raw.open_channel(tenant)
    sender.sendall(upload[: 20 * MIB])
    worker = Consumer(tenant, "videos")
    tenant.check("the worker does not wait", tenant.soon(lambda: worker.received == videos), True)
    sender.sendall(upload[20 * MIB :])
    tenant.check("the upload arrives", tenant.soon(lambda: len(worker.received) == 3), True)
