"""Clients of the paused node or of its queues, none of which has a handler for basic.cancel."""

import sys
from itertools import islice

import pika

from interop.previous_release import celery_project
from interop.previous_release.catalog import only_on
from interop.previous_release.clients import connect, fill, open_channel, publish
from interop.previous_release.deployment import CLUSTER, FIRST, PAUSED
from interop.previous_release.patterns.driver import Driver
from interop.previous_release.phases import Phase
from interop.previous_release.tenant import POLL_S
from tests.support.program import Program

# Longer than the pause and the node's return, even on a busy machine.
COUNTDOWN_S = 20


@only_on(CLUSTER)
def tutorial_patterns(tenant):
    """No pattern notices the pause."""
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
    tenant.set_policy({"ha-mode": "exactly", "ha-params": 1})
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


@only_on(CLUSTER)
def shared_connection(tenant):
    """A healthy queue's publisher and worker continue beside requests to a paused node's queue."""
    tenant.set_policy({"ha-mode": "exactly", "ha-params": 1})
    fill(tenant, "healthy")
    fill(tenant, "away", node=PAUSED)
    node, done = tenant.deployment.node(PAUSED), []

    def work(channel, method, properties, _body):
        publish(channel, "away", properties.message_id)
        channel.basic_ack(method.delivery_tag)
        done.append(properties.message_id)

    def is_done():
        connection.process_data_events(0)
        return len(done) == len(jobs)

    with connect(tenant.uri()) as connection:
        worker, publisher, monitor = (connection.channel() for _ in range(3))
        worker.basic_qos(prefetch_count=1)
        worker.basic_consume("healthy", work)
        publisher.confirm_delivery()
        tenant.await_phase(Phase.PAUSE)
        tenant.require(node.is_suspended, "the node is paused")
        # A blocking channel would wait for the reply.
        monitor._impl.queue_declare("away", passive=True, callback=lambda _: None)
        jobs = ["first", "second", "third"]
        for each in jobs:
            publish(publisher, "healthy", each)
        tenant.eventually(is_done)
        tenant.check("done during the pause", node.is_suspended() and done, jobs)
        tenant.await_phase(Phase.AFTER_PAUSE)
        results = [publisher.basic_get("away", auto_ack=True)[1] for _ in jobs]
        tenant.check("results", [each and each.message_id for each in results], jobs)
        tenant.check("the waiting channel is open", monitor.is_open, True)


@only_on(CLUSTER)
def departing_worker(tenant):
    """A worker finishes its jobs and exits while its node is paused. No job runs again."""
    tenant.set_policy({"ha-mode": "exactly", "ha-params": 1})
    jobs = fill(tenant, "jobs", [100] * 3)
    connection, node = connect(tenant.uri(PAUSED)), tenant.deployment.node(PAUSED)
    worker = connection.channel()
    tags = [method.delivery_tag for method, _, _ in islice(worker.consume("jobs"), len(jobs))]
    tenant.await_phase(Phase.PAUSE)
    tenant.require(node.is_suspended, "the node is paused")
    for tag in tags:
        worker.basic_ack(tag)
    connection._impl._transport._sock.close()
    tenant.await_phase(Phase.AFTER_PAUSE)
    with open_channel(tenant) as channel:

        def state():
            return channel.queue_declare("jobs", passive=True).method

        tenant.eventually(lambda: state().consumer_count == 0)
        tenant.check("jobs that run again", tenant.steady(lambda: state().message_count), 0)


def _publish_job(channel, key, number):
    headers = {"group": key, "x-deduplication-header": key}
    properties = pika.BasicProperties(message_id=f"{key}{number}", delivery_mode=2, headers=headers)
    channel.basic_publish("", "jobs", b"job", properties)


def _work(channel, done):
    """Finish the jobs that are ready, and add their ids to `done`."""
    while (job := channel.basic_get("jobs"))[0] is not None:
        done.append(job[1].message_id)
        channel.basic_ack(job[0].delivery_tag)
    return done


@only_on(CLUSTER)
def groups_across_a_pause(tenant):
    """A paused worker holds the first job of a group. Every group runs once, and in order."""
    fill(tenant, "jobs", arguments={"x-queue-type": "quorum", "x-group-header": "group"})
    with open_channel(tenant) as channel, open_channel(tenant, PAUSED) as worker:
        _publish_job(channel, "a", 0)
        method, properties, _ = next(worker.consume("jobs"))
        worker.cancel()
        tenant.await_phase(Phase.PAUSE)
        for key, number in (("b", 0), ("a", 1), ("b", 1), ("a", 2)):
            _publish_job(channel, key, number)
        done = _work(channel, [])
        tenant.await_phase(Phase.AFTER_PAUSE)
        done.append(properties.message_id)
        worker.basic_ack(method.delivery_tag)
        tenant.soon(lambda: len(_work(channel, done)) >= 5)
    by_group = sorted(done, key=lambda each: each[0])
    tenant.check("each group runs in order", by_group == ["a0", "a1", "a2", "b0", "b1"], True)


@only_on(CLUSTER)
def unique_job_across_a_pause(tenant):
    """A job is requested again after its paused worker has acknowledged it, and runs once more."""
    unique = {"x-message-deduplication": True, "x-deduplication-mode": "until-finished"}
    fill(tenant, "jobs", arguments={"x-queue-type": "quorum", **unique})
    with open_channel(tenant) as channel, open_channel(tenant, PAUSED) as worker:
        _publish_job(channel, "a", 0)
        tag = next(worker.consume("jobs"))[0].delivery_tag
        worker.cancel()
        tenant.await_phase(Phase.PAUSE)
        tenant.require(tenant.deployment.node(PAUSED).is_suspended, "the node is paused")
        worker.basic_ack(tag)
        _publish_job(channel, "a", 1)
        tenant.await_phase(Phase.AFTER_PAUSE)
        done = []
        tenant.soon(lambda: _work(channel, done))
    tenant.check("the new request runs once", done == ["a1"], True)


@only_on(CLUSTER)
def stream_standby(tenant):
    """A standby continues when the active consumer leaves after a pause of the stream's leader."""
    fill(tenant, "log", node=PAUSED, arguments={"x-queue-type": "stream"})
    named, received = {"x-stream-consumer-name": "billing", "x-stream-offset": "first"}, []

    def subscribe(channel):
        channel.basic_qos(prefetch_count=5)
        channel.basic_consume("log", lambda *_: received.append(channel), arguments=named)

    def is_served():
        standby.connection.process_data_events(0)
        return standby in received

    with open_channel(tenant) as standby:
        with open_channel(tenant, PAUSED) as active:
            subscribe(active)
            subscribe(standby)
            tenant.await_phase(Phase.AFTER_PAUSE)
        publish(standby, "log", "event")
        tenant.check("the standby continues", tenant.soon(is_served), True)


def _holds(app, count):
    replies = app.control.inspect(timeout=3, limit=1).scheduled() or {}
    return sum(map(len, replies.values())) == count


def _start_worker(tenant, node):
    command = [sys.executable, "-m", celery_project.__name__, tenant.uri(node)]
    worker = Program(command, log_file=tenant.directory / f"{tenant.name}.log")
    tenant.resources.callback(worker.kill)
    worker.start()
    return worker
