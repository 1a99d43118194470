"""The steps of a migration: plan, import, move until the source stays empty, and report."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from dataclasses import dataclass
from time import monotonic, sleep
from typing import Final, final
from urllib.parse import SplitResult, unquote

from amqbroker.cli.client import EXIT_DATA, EXIT_SOFTWARE, EXIT_USAGE, BrokerError
from amqbroker.cli.common import fail, format_count
from amqbroker.cli.ctl.definitions import print_warnings
from amqbroker.cli.migration.mover import Mover
from amqbroker.cli.migration.plan import Plan, select_definitions, topology_of
from amqbroker.cli.migration.progress import ProgressDisplay
from amqbroker.cli.migration.source import QueueKey, Source, SourceQueue
from amqbroker.cli.migration.target import Target
from amqbroker.cli.output import escape_controls, is_quiet, print_rows

POLL_S: Final = 0.25
# Listing queues is expensive for a large RabbitMQ, so the pause between two listings is this many
# times as long as a listing took, up to a maximum.
SOURCE_PAUSE_FACTOR: Final = 10
SOURCE_PAUSE_MAX_S: Final = 10.0


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of `amqbroker ctl migrate` that control a run."""

    vhost: str
    force: bool
    follow: bool
    parallel: int
    settle_s: float
    give_up_s: float


@final
class Migration:
    """One run of the command. Its methods raise `BrokerError`."""

    def __init__(self, source: Source, amqp_url: SplitResult | None, options: Options) -> None:
        url = source.amqp_url(amqp_url)
        self._source = source
        self._target = Target(url)
        self._user = unquote(url.username or "")
        self._options = options
        self._mover = Mover(self._target, options.parallel, options.vhost, options.follow)
        self._display = ProgressDisplay(sys.stderr, is_quiet())
        self._list_source_at = 0.0

    def show_plan(self) -> None:
        """Validate the import, and print the action that `run` would take for each queue."""
        plan = self._make_plan()
        self._import(plan, dry_run=True)
        rows: list[list[object]] = []
        for key, queue in sorted(plan.source_queues.items()):
            obstacle = plan.obstacle(key)
            action = f"skip: {obstacle}" if obstacle else "copy" if queue.is_stream else "move"
            rows.append([*key, queue.type, queue.messages, action])
        print_rows(["vhost", "name", "type", "messages", "action"], rows)

    def run(self) -> None:
        """Import the definitions and move the messages. Exit with 70 if any are left."""
        plan = self._make_plan()
        self._import(plan, dry_run=False)
        self._add_queues(plan, plan.source_queues)
        try:
            self._move()
        except KeyboardInterrupt:
            pass
        finally:
            self._display.clear()
            self._delete_shovels()
        self._mover.update_counts(self._source_queues())
        self._report()

    def _make_plan(self) -> Plan:
        vhost = self._options.vhost
        # Queues are listed first, so that the definitions include all of them.
        queues = self._source_queues()
        definitions = select_definitions(self._source.definitions(), vhost)
        if vhost and not definitions["vhosts"]:
            text = f"{self._source} has no virtual host '{vhost}'"
            raise BrokerError("bad-argument", EXIT_USAGE, text)
        return Plan(
            definitions=definitions,
            source_queues=queues,
            source_statistics=self._source.queue_statistics(),
            target_queues=self._target.queues(),
            user=self._user,
            force=self._options.force,
        )

    def _source_queues(self) -> dict[QueueKey, SourceQueue]:
        queues = self._source.queues().items()
        return {key: queue for key, queue in queues if self._options.vhost in ("", key.vhost)}

    def _import(self, plan: Plan, *, dry_run: bool) -> None:
        result = self._target.import_definitions(plan.definitions, dry_run=dry_run)
        for lines in (result["notes"], result["losses"], plan.warnings()):
            print_warnings(lines)

    def _add_queues(self, plan: Plan, keys: Iterable[QueueKey]) -> None:
        for key in sorted(keys):
            is_empty_here = plan.target_queues.get(key, {}).get("messages", 0) == 0
            self._mover.add(key, plan.source_queues[key], plan.obstacle(key), is_empty_here)

    def _move(self) -> None:
        """Poll until the source has stayed empty, or until nothing has moved for too long."""
        mover, options = self._mover, self._options
        counts = (0, mover.remaining())
        changed_at = incomplete_at = monotonic()
        while True:
            has_polled = self._try_to_poll()
            now, previous = monotonic(), counts
            counts = (mover.moved(), mover.remaining())
            self._display.show(mover.queues.values(), *counts, now)
            is_complete = has_polled and mover.is_complete()
            if counts != previous:
                changed_at = now
            if counts != previous or not is_complete:
                incomplete_at = now
            if not options.follow:
                if is_complete and now - incomplete_at >= options.settle_s:
                    return
                if not is_complete and now - changed_at >= options.give_up_s:
                    self._display.warn(f"no message has moved for {options.give_up_s:g} s")
                    return
            sleep(POLL_S)

    def _try_to_poll(self) -> bool:
        """Poll both brokers, and return whether they responded. Either one may be restarting."""
        try:
            if (start := monotonic()) >= self._list_source_at:
                self._poll_source()
                pause_s = min((monotonic() - start) * SOURCE_PAUSE_FACTOR, SOURCE_PAUSE_MAX_S)
                self._list_source_at = monotonic() + pause_s
            self._mover.poll(monotonic())
        except BrokerError as error:
            if error.exit_code in (EXIT_USAGE, EXIT_DATA):
                raise
            self._display.warn(f"{error.plain_explanation}; retrying")
            self._mover.check_again()
            return False
        return True

    def _poll_source(self) -> None:
        """Update the counts, and import the queues that applications have declared meanwhile."""
        queues = self._source_queues()
        known = self._mover.queues
        # Applications declare temporary queues all the time, and those are never moved.
        if any(key not in known and not queue.is_temporary for key, queue in queues.items()):
            plan = self._make_plan()
            self._target.import_definitions(topology_of(plan.definitions))
            queues = dict(plan.source_queues)
            self._add_queues(plan, queues.keys() - known.keys())
        self._mover.update_counts(queues)

    def _delete_shovels(self) -> None:
        try:
            self._mover.finish(monotonic())
        except BrokerError:
            self._display.warn("the shovels may still be running: run this command again")
            raise

    def _report(self) -> None:
        here = self._target.queues()
        queues = sorted(self._mover.queues.items())
        rows: list[list[object]] = []
        for key, queue in queues:
            counts = [queue.moved, queue.source.messages, here.get(key, {}).get("messages")]
            rows.append([*key, *counts, queue.problem()])
        print_rows(["vhost", "name", "moved", "left", "messages", "problem"], rows)
        for key, queue in queues:
            if queue.has_passed_end:
                self._display.warn(
                    f"{key} is still growing: any messages from offset {queue.offset} on remain "
                    "in the source until you run this command again"
                )
        if problems := [f"{key}: {queue.problem()}" for key, queue in queues if queue.problem()]:
            summary = f"messages are left in {format_count(len(problems), 'queue')}"
            fail(EXIT_SOFTWARE, *map(escape_controls, problems), summary)
