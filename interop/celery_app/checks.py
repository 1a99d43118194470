"""Checks of the broker features that a Celery worker relies on."""

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final

import celery
from celery.exceptions import TaskRevokedError
from celery.result import AsyncResult
from kombu import Exchange

from interop.celery_app import app as tasks
from interop.checklist import NotApplicableError
from interop.clients.python.relay import Relay
from tests.support.polling import wait_until

RESULT_S: Final = 20.0
# A ping is lost if the worker is not connected, so it is repeated after this time.
_PING_S: Final = 2.0
_COUNTDOWN_S: Final = 5
_POOL_SIZE: Final = 2


class Worker:
    """A worker process with a prefork pool, which reaches the broker through a relay."""

    def __init__(self, prefix: str, log: Path, *options: str) -> None:
        self.name = f"{prefix}@interop"
        self.options = options or ("--concurrency", str(_POOL_SIZE))
        self._log = log
        self.start()

    def start(self) -> None:
        """Start it, or start it again when it has ended."""
        with self._log.open("ab") as output:
            self.process = subprocess.Popen(
                [
                    *(sys.executable, "-m", "celery", "-A", "interop.celery_app.app", "worker"),
                    *("--pool", "prefork", *self.options),
                    *("--hostname", self.name, "--loglevel", "INFO"),
                ],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    def stop(self) -> None:
        """End it if it still runs: in order first, then at once, then by force."""
        for end in (self.process.terminate, self.process.terminate, self.process.kill):
            if self.process.poll() is not None:
                return
            end()
            try:
                self.process.wait(5)
            except subprocess.TimeoutExpired:
                continue

    def log_tail(self, lines: int = 40) -> str:
        """The end of its log."""
        return "\n".join(self._log.read_text(errors="replace").splitlines()[-lines:])


class Checks:
    """The checks, by their names in `client.yaml`; they share one worker and run in that order."""

    def __init__(self, worker: Worker, relay: Relay) -> None:
        self._worker = worker
        self._relay = relay
        self._app: Any = tasks.app
        self._only = [worker.name]
        self._extra_queue = f"{tasks.PREFIX}.extra"

    def _inspect(self) -> Any:
        return self._app.control.inspect(destination=self._only, timeout=RESULT_S)

    def _answers(self) -> bool:
        return bool(self._app.control.ping(self._only, timeout=_PING_S))

    def _counts(self, queue: str) -> Any:
        """Return the broker's reply to a passive declaration."""
        with self._app.connection_for_write() as connection:
            return connection.default_channel.queue_declare(queue, passive=True)

    @contextmanager
    def _running_task(self) -> Iterator[AsyncResult[str]]:
        """Start a task that occupies a pool process until the block exits."""
        with NamedTemporaryFile() as file:
            result = tasks.hold.delay(file.name)
            wait_until(lambda: result.id in self._active(), "the task is in active()")
            yield result

    def _control(self, command: str, *arguments: Any, **options: Any) -> Any:
        """Send a remote control command and return the worker's reply."""
        replies = getattr(self._app.control, command)(
            *arguments, destination=self._only, reply=True, timeout=RESULT_S, **options
        )
        assert replies, f"no reply to {command}"
        reply = replies[0][self._worker.name]
        assert "ok" in reply, f"the reply to {command} is {reply}"
        return reply["ok"]

    # Tasks and results.

    def worker_ready(self) -> None:
        wait_until(self._answers, "the worker answers a ping")

    def task(self) -> None:
        expect(tasks.add.delay(2, 3).get(RESULT_S), 5, "result")

    def task_error(self) -> None:
        try:
            tasks.fail.delay("as it should").get(RESULT_S)
        except ValueError as error:
            expect(str(error), "as it should", "text of the error")
        else:
            raise AssertionError("the task's error did not arrive")

    def many_tasks(self) -> None:
        results = [tasks.add.delay(n, n) for n in range(100)]
        expect([result.get(RESULT_S) for result in results], [2 * n for n in range(100)], "results")

    def big_task(self) -> None:
        expect(tasks.length.delay("x" * 1_000_000).get(RESULT_S), 1_000_000, "result")

    def chain(self) -> None:
        work = celery.chain(tasks.add.s(1, 2), tasks.add.s(3), tasks.add.s(4))
        expect(work.apply_async().get(RESULT_S), 10, "result")

    def group(self) -> None:
        work = celery.group(tasks.add.s(n, 1) for n in range(10))
        expect(work.apply_async().get(RESULT_S), list(range(1, 11)), "results")

    def chord(self) -> None:
        work = celery.chord([tasks.add.s(n, n) for n in range(5)], tasks.total.s())
        try:
            result = work.apply_async()
        except NotImplementedError as error:
            raise NotApplicableError("the rpc:// result backend has no chords") from error
        expect(result.get(2 * RESULT_S), 20, "result")

    def retry(self) -> None:
        expect(tasks.flaky.delay(2).get(RESULT_S), 2, "retries")

    def eta(self) -> None:
        """An ordinary task overtakes delayed tasks, even if they exceed the prefetch limit.

        The worker raises the limit for each delayed task, but may block in poll() before it sends
        the basic.qos. The remote control commands below wake it up.
        """
        sent = time.time()
        delayed = [tasks.now.apply_async(countdown=_COUNTDOWN_S) for _ in range(6 * _POOL_SIZE)]
        ids = {result.id for result in delayed}
        wait_until(lambda: ids <= self._scheduled(), "the prefetch limit grows", _COUNTDOWN_S)
        assert self._inspect().ping(), "the worker answers no ping"
        published = time.time()
        overtook = tasks.now.delay().get(RESULT_S)
        assert time.time() - published < 1.4, "the task without countdown was late"
        times = [result.get(RESULT_S) for result in delayed]
        assert overtook < min(times), "the task without countdown waited for those with one"
        for ran in times:
            late = ran - sent - _COUNTDOWN_S
            assert -0.1 < late < 4.5, f"a task ran {late:+.1f} s from the end of its countdown"

    def expires(self) -> None:
        expect_revoked(tasks.add.apply_async((1, 1), countdown=0.5, expires=0.1))

    def revoke(self) -> None:
        with self._running_task(), self._running_task():
            result = tasks.add.delay(1, 1)
            wait_until(lambda: result.id in self._ids("reserved"), "the task is in reserved()")
            self._control("revoke", result.id)
        expect_revoked(result)
        assert result.id in (self._inspect().revoked() or {})[self._worker.name], "not in revoked()"

    def revoke_terminate(self) -> None:
        result = tasks.sleep.delay(60)
        wait_until(lambda: result.id in self._active(), "the task starts")
        self._control("revoke", result.id, terminate=True, signal="SIGKILL")
        expect_revoked(result)

    def reject_on_worker_lost(self) -> None:
        expect(tasks.killed_once.delay().get(RESULT_S), True, "redelivered at the second run")

    def worker_killed(self) -> None:
        """All of the worker is killed while it runs a task that is acknowledged late."""
        result = tasks.survive.delay()
        wait_until(lambda: result.id in self._active(), "the task starts")
        for pid in (self._worker.process.pid, *self._pids()):
            with suppress(ProcessLookupError):  # Pool processes die with their parent.
                os.kill(pid, signal.SIGKILL)
        self._worker.process.wait()
        self._worker.start()
        expect(result.get(3 * RESULT_S), True, "redelivered at the second run")
        self.worker_ready()

    # Remote control.

    def inspect_ping(self) -> None:
        expect(self._inspect().ping(), {self._worker.name: {"ok": "pong"}}, "reply")
        broadcast = self._app.control.ping(timeout=RESULT_S, limit=1)
        expect(broadcast, [{self._worker.name: {"ok": "pong"}}], "reply to a broadcast")

    def inspect_registered(self) -> None:
        registered = self._inspect().registered()[self._worker.name]
        assert tasks.add.name in registered, f"registered tasks are {registered}"

    def _active(self) -> list[str]:
        return self._ids("active")

    def _ids(self, state: str) -> list[str]:
        reply = getattr(self._inspect(), state)() or {}
        return [task["id"] for task in reply.get(self._worker.name, [])]

    def inspect_active(self) -> None:
        with self._running_task() as result:
            wait_until(lambda: self._active() == [result.id], "no other task is in active()")
        expect(result.get(RESULT_S), "released", "result")
        wait_until(lambda: not self._active(), "the task has left active()")

    def _scheduled(self) -> set[str]:
        reply = self._inspect().scheduled() or {}
        return {entry["request"]["id"] for entry in reply.get(self._worker.name, [])}

    def inspect_scheduled(self) -> None:
        result = tasks.add.apply_async((1, 2), countdown=3)
        wait_until(lambda: result.id in self._scheduled(), "the task is in scheduled()", 3)
        expect(result.get(RESULT_S), 3, "result")

    def inspect_stats(self) -> None:
        stats = self._inspect().stats()[self._worker.name]
        expect(stats["pid"], self._worker.process.pid, "process id in stats()")
        expect(stats["broker"]["transport"], "amqp", "transport in stats()")
        queues = self._inspect().active_queues()[self._worker.name]
        expect([queue["name"] for queue in queues], [f"{tasks.PREFIX}.tasks"], "active_queues()")

    def rate_limit(self) -> None:
        self._control("rate_limit", tasks.now.name, "2/s")
        try:
            sent = time.time()
            times = [r.get(RESULT_S) for r in [tasks.now.delay() for _ in range(4)]]
            took = max(times) - sent
            assert took > 1.4, f"four tasks at 2/s ran within {took:.1f} s"
        finally:
            self._control("rate_limit", tasks.now.name, "0")

    def pool_grow(self) -> None:
        self._control("pool_grow", 1)
        wait_until(lambda: self._processes() == _POOL_SIZE + 1, "pool_grow takes effect")
        self._control("pool_shrink", 1)
        wait_until(lambda: self._processes() == _POOL_SIZE, "pool_shrink takes effect")

    def _processes(self) -> int:
        return len(self._pids())

    def _pids(self) -> list[int]:
        pids: list[int] = self._inspect().stats()[self._worker.name]["pool"]["processes"]
        return pids

    def add_consumer(self) -> None:
        self._control("add_consumer", self._extra_queue)
        result = tasks.add.apply_async((20, 1), queue=self._extra_queue)
        expect(result.get(RESULT_S), 21, "result")

    def cancel_consumer(self) -> None:
        queue = self._extra_queue
        self._control("cancel_consumer", queue)
        # The worker replies first, and sends basic.cancel in a later iteration of its event loop.
        wait_until(lambda: self._counts(queue).consumer_count == 0, "the consumer is cancelled")
        result = tasks.add.apply_async((30, 1), queue=queue)
        wait_until(lambda: self._counts(queue).message_count == 1, "the task waits in the queue")
        try:
            result.get(1)
        except celery.exceptions.TimeoutError:
            pass
        else:
            raise AssertionError("the task ran though the queue's consumer was cancelled")
        self._control("add_consumer", self._extra_queue)
        expect(result.get(RESULT_S), 31, "result once the queue is consumed again")

    def events(self) -> None:
        self._control("enable_events")
        seen: dict[str, list[str]] = {}
        with self._app.connection_for_read() as connection:
            receiver = self._app.events.Receiver(
                connection,
                handlers={
                    "*": lambda event: seen.setdefault(event.get("uuid"), []).append(event["type"])
                },
            )
            is_consuming = threading.Event()
            receiver.on_consume_ready = lambda *_, **__: is_consuming.set()
            thread = threading.Thread(target=receiver.capture, daemon=True)
            thread.start()
            assert is_consuming.wait(RESULT_S), "the event receiver did not start"
            result = tasks.add.delay(1, 1)
            expect(result.get(RESULT_S), 2, "result")
            wait_until(
                lambda: "task-succeeded" in seen.get(result.id, []),
                "the event task-succeeded arrives",
            )
            receiver.should_stop = True
            thread.join(RESULT_S)
        self._control("disable_events")
        expect(seen[result.id][:2], ["task-received", "task-started"], "events of the task")

    # The end.

    def lost_connection(self) -> None:
        with self._running_task() as running:
            self._relay.cut()
            wait_until(self._answers, "the worker reconnects")
        expect(tasks.add.delay(4, 5).get(RESULT_S), 9, "result after the loss")
        expect(running.get(RESULT_S), "released", "result of the task that ran meanwhile")

    def _is_idle(self) -> bool:
        no_tasks: dict[str, list[object]] = {self._worker.name: []}
        return bool(self._inspect().reserved() == no_tasks and self._inspect().active() == no_tasks)

    def shutdown(self) -> None:
        """The worker ends on a remote control command.

        After a reconnect, the worker sends basic.qos when it accepts a task. It discards a
        shutdown command that arrives before the reply, so this check waits until it is idle.
        """
        wait_until(self._is_idle, "the worker is idle")
        self._app.control.shutdown(destination=self._only)
        try:
            expect(self._worker.process.wait(30), 0, "exit code of the worker")
        except subprocess.TimeoutExpired:
            raise AssertionError("the worker did not end within 30 s") from None
        declared = self._counts(f"{tasks.PREFIX}.tasks")
        expect(declared.consumer_count, 0, "consumers left")
        expect(declared.message_count, 0, "messages left")


def delete_all(app: Any) -> None:
    """Delete the queues and exchanges that the run's prefix names and Celery leaves."""
    with app.connection_for_write() as connection:
        channel = connection.default_channel
        for queue in ("tasks", "extra"):
            channel.queue_delete(f"{tasks.PREFIX}.{queue}")
        control = app.conf.control_exchange
        for exchange in (
            f"{tasks.PREFIX}.tasks",
            f"{tasks.PREFIX}.extra",
            f"{control}.pidbox",
            f"reply.{control}.pidbox",
            app.conf.event_exchange,
        ):
            Exchange(exchange).bind(channel).delete()


def expect(got: object, want: object, what: str) -> None:
    """Fail with both values in the reason."""
    assert got == want, f"{what}: {got!r}, expected {want!r}"


def expect_revoked(result: AsyncResult[Any]) -> None:
    """The task ends as revoked, and its caller is told."""
    try:
        value = result.get(RESULT_S)
    except TaskRevokedError:
        return
    raise AssertionError(f"the revoked task returned {value!r}")
