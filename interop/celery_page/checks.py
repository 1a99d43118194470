"""One check for each claim of the Celery guide."""

import json
import re
import shlex
import time
import urllib.request
from contextlib import ExitStack, suppress
from functools import cached_property
from tempfile import TemporaryDirectory
from typing import Any, Final

from celery import Celery
from kombu import Queue
from kombu.exceptions import OperationalError

from amqbroker import testing
from interop.catalog import SUITE
from interop.celery_page.project import URL, WAIT_S, Project, files_of, kill
from interop.tutorials.reader import ADDRESS, follow
from tests.support.ports import free_port

PAGE: Final = SUITE.parent / "docs" / "CELERY.md"
BASE: Final = "Recommended settings"
FEATURES: Final = (
    "Retries with backoff",
    "Ordering with message groups",
    "Rate limits",
    "Deduplication",
    "Unique tasks",
)

# Tasks and queues for the behaviour that the page describes without an example.
PROBES: Final = """
import shop

@app.task(bind=True)
def probe(self, name):
    try:
        shop.run(name)
    except ConnectionError:
        raise self.retry(countdown=0)

@app.task(acks_late=False)
def early(name):
    shop.run(name)
"""
SHARED_ADD: Final = """
from celery import shared_task

@shared_task
def add(x, y):
    return x + y
"""
CLASSIC_QUEUES: Final = """
ID_ONLY = {**ONCE, "x-deduplication-header": "id"}
task_queues += [
    Queue("reminders", routing_key="reminders"),
    Queue("id_only", routing_key="id_only", queue_arguments=ID_ONLY),
    Queue("timed", routing_key="timed", queue_arguments={"x-consumer-timeout": 1000}),
]
"""
QUORUM_QUEUES: Final = """
from kombu import Exchange

QUORUM = {"x-queue-type": "quorum", "x-strict-priorities": True}
task_default_queue = "tasks"
task_default_exchange_type = "topic"
task_queues = [Queue("tasks", Exchange("tasks", "topic"), "tasks", queue_arguments=QUORUM)]
BOTH = {
    "x-queue-type": "quorum",
    "x-group-header": "customer",
    "x-message-deduplication": True,
    "x-deduplication-header": ["id", "retries"],
}
task_queues += [Queue("both", Exchange("both", "topic"), routing_key="both", queue_arguments=BOTH)]
"""


def _files(queues: str, *headings: str) -> dict[str, str]:
    files = files_of(PAGE, BASE, *headings)
    files["celeryconfig.py"] += queues + 'result_backend = "rpc://"\n'
    files["tasks.py"] += PROBES
    return files


class Checks:
    """The checks on one broker share a worker, and `worker_killed` is the last of them."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        data = stack.enter_context(TemporaryDirectory())
        self._amqp = stack.enter_context(
            testing.broker(data_dir=data, management={"listeners": ["127.0.0.1:0"]})
        )
        self._project = Project(stack, _files(CLASSIC_QUEUES, *FEATURES), {URL: self._amqp.url})
        address = f"127.0.0.1:{self._amqp.port}"
        follow(SUITE.parent / "README.md", self._project.directory, {ADDRESS: address})
        (policy,) = re.findall(r"^amqbroker ctl (set_policy .*)$", PAGE.read_text(), re.M)
        self._project.python("-m", "amqbroker", "ctl", "--data-dir", data, *shlex.split(policy))
        self._worker = self._project.worker()
        self._tasks = self._project.load()

    def _expect_count(self, queue: str, state: str, count: int) -> None:
        self._project.expect(lambda: self._amqp.states(queue)[state].count, count)

    def _in_group(self, name: str, task: str = "probe", **options: object) -> None:
        headers = {"customer": name.partition(".")[0]}
        getattr(self._tasks, task).apply_async([name], queue="updates", headers=headers, **options)

    def quick_start(self) -> None:
        # An application without any settings declares the same queue.
        with Celery(broker=self._amqp.url, set_as_current=False) as other:
            other.send_task("tasks.add", [2, 3])
        (call,) = re.findall(r'^python -c "(.*)"$', PAGE.read_text(), re.M)
        self._project.python("-c", f"{call}.get(timeout=30)")

    def confirm_publish(self) -> None:
        full = Queue("full", queue_arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        with testing.broker() as amqp:
            project = Project(self._stack, files_of(PAGE, BASE), {URL: amqp.url})
            add = project.load().add
            add.apply_async([1, 1], queue=full)
            with suppress(OperationalError):
                add.apply_async([2, 2], queue=full)
                raise AssertionError("a rejected task raised no exception")
            with Celery(broker=amqp.url, set_as_current=False) as default:
                default.send_task("lost.silently", queue=full)
            assert amqp.queues()["full"] == 1
            amqp.kill()
            amqp.restart()
            assert amqp.queues()["full"] == 1

    def quorum_priorities(self) -> None:
        with testing.broker() as amqp:
            files = _files(QUORUM_QUEUES)
            add = Project(self._stack, files, {URL: amqp.url}).load().add
            add.delay(1, 1)
            add.apply_async([2, 3], priority=9)
            queued = [json.loads(message.body)[0] for message in amqp.messages("tasks")]
            assert queued == [[2, 3], [1, 1]]

    def worker_lost(self) -> None:
        self._tasks.probe.delay("lost.fatal")
        self._project.expect_calls("lost.", "fatal", "fatal")

    def countdown(self) -> None:
        self._expect_count("celery", "scheduled", 0)
        self._tasks.add.apply_async([1, 1], countdown=3600)
        self._expect_count("celery", "scheduled", 1)

    def scheduled(self) -> None:
        self._tasks.probe.apply_async(["due.never"], queue="reminders", countdown=86_400)
        self._tasks.probe.apply_async(["due.flaky"], queue="reminders", countdown=1)
        self._project.expect_calls("due.", "flaky", "flaky")
        self._expect_count("reminders", "scheduled", 1)
        self._expect_count("reminders", "unacknowledged", 0)

    def retries(self) -> None:
        self._tasks.charge.delay("pay.broken")
        for attempts in range(1, 6):
            self._project.expect(lambda n=attempts: len(self._project.calls("pay.")) >= n, True)
            self._project.expect(lambda: self._amqp.states("charges")["unacknowledged"].count, 0)
            self._amqp.pass_time(16)
        self._expect_count("failed", "ready", 1)
        assert len(self._project.calls("pay.")) == 6
        # Any other exception dead-letters the task at once, also after the last retry.
        result = self._tasks.add.apply_async([1, "a"], queue="charges")
        assert isinstance(result.get(WAIT_S, propagate=False), TypeError)
        self._expect_count("failed", "ready", 2)
        self._tasks.probe.apply_async(["last.broken"], queue="charges")
        self._expect_count("failed", "ready", 3)
        assert len(self._project.calls("last.")) == 4
        self._project.expect(lambda: self._amqp.queues()["charges"], 0)

    def groups(self) -> None:
        for customer, change in (("ann", "ann.held"), ("ann", "ann.2"), ("bob", "bob.1")):
            self._tasks.submit(customer, change)
        self._project.expect_calls("bob.", "1")
        self._project.expect_calls("ann.", "held")
        assert self._amqp.blocked_groups("updates") == {"ann": 1}
        self._project.release("ann.held")
        self._project.expect_calls("ann.", "held", "2")

    def groups_and_reject(self) -> None:
        self._tasks.submit("reject", "reject.flaky")
        self._tasks.submit("reject", "reject.2")
        self._project.expect_calls("reject.", "flaky", "flaky", "2")

    def groups_and_retry(self) -> None:
        for name in ("retry.held-flaky", "retry.held-2"):
            self._in_group(name)
        self._project.release("retry.held-flaky")
        self._project.expect_calls("retry.", "held-flaky", "held-2")
        assert self._amqp.blocked_groups("updates") == {"retry": 1}
        self._project.release("retry.held-2")
        self._project.expect_calls("retry.", "held-flaky", "held-2", "held-flaky")

    def groups_and_countdown(self) -> None:
        self._in_group("eta.1", countdown=3600)
        self._in_group("eta.2")
        self._project.expect_calls("eta.", "2")

    def groups_and_early_ack(self) -> None:
        self._in_group("early.held", "early")
        self._in_group("early.2", "early")
        self._project.expect(lambda: len(self._project.calls("early.")), 2)
        self._project.release("early.held")

    def rate_limit(self) -> None:
        began_at = time.monotonic()
        for number in range(3):
            self._tasks.probe.apply_async([f"limited.{number}"], queue="api")
        self._project.expect(lambda: len(self._project.calls("limited.")), 3)
        assert time.monotonic() - began_at >= 2, "the third task has not waited for a token"

    def deduplication(self) -> None:
        for order in ("once.1", "once.1", "again.flaky"):
            self._tasks.request_invoice(order)
        self._project.expect_calls("again.", "flaky", "flaky")
        self._project.expect_calls("once.", "1")
        self._tasks.probe.apply_async(["dropped.flaky"], queue="id_only")
        self._project.expect(lambda: self._amqp.queues()["id_only"], 0)
        self._project.expect_calls("dropped.", "flaky")

    def unique_tasks(self) -> None:
        def send(name: str) -> None:
            self._tasks.probe.apply_async([f"unique.{name}"], queue="indexing", task_id="shop-7")

        send("held")
        self._project.expect_calls("unique.", "held")
        send("dropped")
        self._project.release("unique.held")
        self._expect_count("indexing", "unacknowledged", 0)
        send("flaky")
        self._project.expect_calls("unique.", "held", "flaky", "flaky")

    def flower(self) -> None:
        (command,) = re.findall(r"^celery (.* flower .*)$", PAGE.read_text(), re.M)
        port = free_port()
        command = command.replace("15672", str(self._amqp.http_port))
        self._project.celery(*shlex.split(command), f"--port={port}")
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def shows_queues() -> bool:
            with suppress(OSError), opener.open(f"http://127.0.0.1:{port}/api/queues/length") as r:
                return any("messages" in queue for queue in json.load(r)["active_queues"])
            return False

        self._project.expect(shows_queues, True)

    def consumer_timeout(self) -> None:
        self._tasks.probe.apply_async(["timed.held"], queue="timed")
        self._project.expect(lambda: len(self._project.calls("timed.")) >= 2, True)
        self._project.release("timed.held")
        self._project.expect(lambda: self._amqp.queues()["timed"], 0)
        assert self._worker.poll() is None

    def worker_killed(self) -> None:
        self._tasks.early.apply_async(["killed.held-early"], queue="invoicing")
        self._tasks.probe.apply_async(["killed.held-late"], queue="invoicing")
        self._project.expect(lambda: len(self._project.calls("killed.")), 2)
        self._expect_count("invoicing", "unacknowledged", 1)
        kill(self._worker)
        self._expect_count("invoicing", "ready", 1)
        assert b"held-late" in self._amqp.messages("invoicing")[0].body

    @cached_property
    def _cluster(self) -> tuple[testing.Cluster, Project, Any]:
        nodes = self._stack.enter_context(testing.cluster(3))
        urls = {
            f"amqp://app:secret@node-{name}:5672//": url
            for name, url in zip("abc", nodes.urls, strict=True)
        }
        files = _files(QUORUM_QUEUES, "Failover")
        project = Project(self._stack, files, {URL: nodes.urls[0], **urls})
        project.worker()
        tasks = project.load()
        tasks.probe.delay("started.1")
        project.expect_calls("started.", "1")
        return nodes, project, tasks

    def quorum_countdown(self) -> None:
        nodes, project, tasks = self._cluster
        assert sum(name.startswith("celery_delayed_") for name in nodes.queues()) == 28
        options = {"queue": "both", "headers": {"customer": "ann"}}
        tasks.probe.apply_async(["native.never"], countdown=3600, **options)
        for _ in range(2):
            tasks.probe.apply_async(["native.now"], task_id="now", **options)
        project.expect_calls("native.", "now")
        for _ in range(2):
            tasks.probe.apply_async(["native.later"], countdown=1, task_id="later", **options)
        project.expect_calls("native.", "now", "later", "later")
        assert nodes.queues()["celery_delayed_11"] == 1

    def failover(self) -> None:
        nodes, project, tasks = self._cluster
        tasks.probe.delay("running.held")
        project.expect_calls("running.", "held")
        nodes.stop(0)
        project.release("running.held")

        def send() -> bool:
            with suppress(OperationalError):
                tasks.probe.delay("after.1")
                return True
            return False

        project.expect(send, True)
        project.expect(lambda: bool(project.calls("after.")), True)
        project.expect(lambda: len(project.calls("running.")) >= 2, True)

    def django(self) -> None:
        files = files_of(PAGE, "Django")
        files["mysite/settings.py"] += 'SECRET_KEY = "test"\nINSTALLED_APPS = ["mysite"]\n'
        files["mysite/tasks.py"] = "from .celery import app\n" + PROBES
        with testing.broker() as amqp, ExitStack() as stack:
            project = Project(stack, files, {URL: amqp.url})
            project.worker("mysite")
            options = project.python(
                "-c",
                "from mysite.tasks import app, probe; probe.delay('django.fatal'); "
                "print(app.connection().transport_options, app.conf.worker_prefetch_multiplier)",
            )
            assert options == "{'confirm_publish': True} 1\n", options
            project.expect_calls("django.", "fatal", "fatal")

    def django_tests(self) -> None:
        files = files_of(PAGE, "Django") | files_of(PAGE.with_name("TESTING.md"), "Django")
        files["mysite/tasks.py"] = SHARED_ADD
        with ExitStack() as stack:
            # Nothing listens at the URL in the settings, so the fixture must override it.
            project = Project(stack, files, {URL: f"amqp://127.0.0.1:{free_port()}//"})
            assert "3 passed" in project.python("-m", "pytest", "-q", "test_tasks.py")
