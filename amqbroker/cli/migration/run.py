"""The steps of a migration: plan, import, move until the source stays empty, and report."""

from __future__ import annotations

import secrets
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from time import monotonic, sleep
from typing import Final, final
from urllib.parse import SplitResult

from amqbroker.cli.client import EXIT_DATA, EXIT_USAGE, BrokerError
from amqbroker.cli.migration.definitions import select_definitions, with_actual_queues
from amqbroker.cli.migration.directions import Cutover, Direction, Rollback
from amqbroker.cli.migration.links import Links
from amqbroker.cli.migration.mover import Mover, MoverOptions
from amqbroker.cli.migration.plan import Plan
from amqbroker.cli.migration.progress import ProgressDisplay
from amqbroker.cli.migration.queue_progress import QueueProgress
from amqbroker.cli.migration.queues import QueueKey, Queues
from amqbroker.cli.migration.rabbitmq import RabbitMQ
from amqbroker.cli.migration.record import HOLDINGS, LEDGERS, LOSSES, PROBES, Record
from amqbroker.cli.migration.report import Report
from amqbroker.cli.migration.shovels import PROBE_PREFIX, Shovels
from amqbroker.cli.output import is_quiet, print_rows, print_warnings

POLL_S: Final = 0.25
# Listing queues is expensive for a large broker, so the pause between two listings is this many
# times as long as a listing took, up to a maximum.
LISTING_PAUSE_FACTOR: Final = 5
LISTING_PAUSE_MAX_S: Final = 10.0


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of `amqbroker ctl migrate` that control a run."""

    vhost: str
    force: bool
    follow: bool
    rollback: bool
    move_links: bool
    accept_losses: bool
    parallel: int
    settle_s: float
    give_up_s: float


@final
class Migration:
    """One run of the command. Its methods raise `BrokerError`."""

    def __init__(self, rabbitmq: RabbitMQ, amqp_url: SplitResult | None, options: Options) -> None:
        self._rabbitmq = rabbitmq
        self._options = options
        self._direction: Direction = (Rollback if options.rollback else Cutover)(rabbitmq, amqp_url)
        self._record = Record()
        self._shovels = Shovels(self._direction.amqp_url, options.rollback, options.vhost)
        mover_options = MoverOptions(options.parallel, options.follow, options.force)
        self._mover = Mover(self._shovels, self._record, mover_options)
        self._display = ProgressDisplay(sys.stderr, is_quiet())
        self._list_queues_at = 0.0

    def show_plan(self) -> None:
        """Validate the import, and print the action that `run` would take for each queue."""
        plan = self._make_plan()
        self._import(plan, dry_run=True)
        rows: list[list[object]] = []
        for key, queue in sorted(plan.source_queues.items()):
            obstacle = plan.obstacle(key)
            action = f"skip: {obstacle}" if obstacle else "copy" if queue.is_stream else "move"
            kind = "delayed" if queue.delayed_exchange else queue.type
            name = queue.delayed_exchange or key.name
            rows.append([key.vhost, name, kind, queue.messages, action])
        print_rows(["vhost", "name", "type", "messages", "action"], rows)

    def run(self) -> None:
        """Import the definitions and move the messages. Exit with 70 if any are left or lost."""
        options, record = self._options, self._record
        self._check_is_another_broker()
        links = Links(self._rabbitmq, record, options.vhost)
        links.remove_old_bridges()
        if options.accept_losses:
            for key, _ in record.items(LOSSES, options.vhost):
                record.put(LOSSES, key, None)
        plan = self._make_plan(is_first_look=True)
        report = Report()
        try:
            self._import(plan, dry_run=False)
            self._add_queues(plan, plan.source_queues)
            self._stop_shovels()
            report.doubts += self._direction.handle_links(
                links, plan.definitions, options.move_links
            )
            # Ctrl-C ends only this step normally: the report would not show unfinished links.
            with suppress(KeyboardInterrupt):
                self._move()
        finally:
            # After SIGHUP, the terminal is gone.
            with suppress(OSError):
                self._display.clear()
            self._clean_up()
        self._list_queues()
        self._report(report)

    def _check_is_another_broker(self) -> None:
        """Refuse a URL that leads to this broker, in which a shovel would reorder the queues."""
        key, token = QueueKey("", ""), secrets.token_hex(8)
        self._record.put(PROBES, key, token)
        self._record.save()
        try:
            is_same = token in str(self._rabbitmq.global_parameters())
        finally:
            self._record.put(PROBES, key, None)
            self._record.save()
        if is_same:
            raise BrokerError("bad-argument", EXIT_USAGE, f"{self._rabbitmq} leads to this broker")

    def _make_plan(self, *, is_first_look: bool = False) -> Plan:
        direction, vhost = self._direction, self._options.vhost
        destination_queues = direction.destination_queues(is_first_look=is_first_look)
        # Queues are listed first, so that the definitions include all of them.
        queues = self._source_queues()
        document = direction.definitions(vhost)
        definitions = select_definitions(document, vhost)
        if vhost and not definitions["vhosts"]:
            source = "this broker" if self._options.rollback else self._rabbitmq
            raise BrokerError("bad-argument", EXIT_USAGE, f"{source} has no virtual host '{vhost}'")
        users = {user.get("name") for user in document["users"]}
        return Plan(
            definitions=with_actual_queues(definitions, queues),
            source_queues=queues,
            destination_queues=destination_queues,
            # The permissions of a user from an external back end are unknown.
            user=direction.reader if direction.reader in users else "",
            missing_types=direction.missing_exchange_types(definitions),
            force=self._options.force,
            follow=self._options.follow,
        )

    def _source_queues(self) -> Queues:
        return {
            key: queue
            for key, queue in self._direction.source_queues().items()
            if self._options.vhost in ("", key.vhost) and not key.name.startswith(PROBE_PREFIX)
        }

    def _import(self, plan: Plan, *, dry_run: bool) -> None:
        print_warnings(self._direction.import_definitions(plan.definitions, dry_run=dry_run))
        print_warnings(plan.warnings())
        print_warnings(
            [
                f"the messages waiting in delayed exchange '{key.name}' in vhost '{key.vhost}' "
                "cannot be moved until they are due"
                for key in self._delayed_in_rabbitmq()
            ]
        )

    def _delayed_in_rabbitmq(self) -> dict[QueueKey, int | None]:
        counts = {} if self._options.rollback else self._rabbitmq.delayed_counts()
        return {key: n for key, n in counts.items() if self._options.vhost in ("", key.vhost)}

    def _add_queues(self, plan: Plan, keys: Iterable[QueueKey]) -> None:
        """Include queues that have just been imported."""
        running = self._shovels.statuses()
        # Only now do the queues exist at the destination, with the policies that apply there.
        imported = replace(plan, destination_queues=self._direction.destination_queues())
        for key in sorted(keys):
            source, destination = plan.source_queues[key], plan.destination_queues.get(key)
            queue = QueueProgress(key, source, destination, imported.obstacle(key))
            queue.was_left_running = (key.vhost, self._shovels.name_of(key)) in running
            self._mover.add(queue)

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
            if (start := monotonic()) >= self._list_queues_at:
                self._list_queues()
                pause_s = min((monotonic() - start) * LISTING_PAUSE_FACTOR, LISTING_PAUSE_MAX_S)
                self._list_queues_at = monotonic() + pause_s
            self._mover.poll(monotonic())
        except BrokerError as error:
            if error.exit_code in (EXIT_USAGE, EXIT_DATA):
                raise
            self._display.warn(f"{error.plain_explanation}; retrying")
            self._mover.check_again()
            return False
        return True

    def _list_queues(self) -> None:
        """Update the counts, and import the queues that applications have declared meanwhile."""
        queues = self._source_queues()
        known = self._mover.queues
        # Applications declare temporary queues all the time, and those are never moved.
        if any(key not in known and not queue.is_temporary for key, queue in queues.items()):
            plan = self._make_plan()
            self._direction.import_topology(plan.definitions)
            queues = plan.source_queues
            self._add_queues(plan, queues.keys() - known.keys())
        self._mover.update_source(queues)
        self._mover.update_destination(self._direction.destination_queues(), monotonic())

    def _stop_shovels(self) -> None:
        while not self._mover.stop_all(monotonic()):
            sleep(POLL_S)

    def _clean_up(self) -> None:
        try:
            self._stop_shovels()
            self._direction.clean_up()
        except BrokerError:
            self._display.warn("the shovels may still be running: run this command again")
            raise

    def _report(self, report: Report) -> None:
        record, vhost = self._record, self._options.vhost
        for key, queue in sorted(self._mover.queues.items()):
            report.doubts += [f"{queue.name}: {text}" for text in queue.account.close(queue.source)]
            record.put(LOSSES, key, dict(queue.account.losses))
            record.put(LEDGERS, key, None)
            record.put(HOLDINGS, key, queue.account.holding)
        record.save()
        report.add_delayed(self._delayed_in_rabbitmq())
        report.print(self._mover.queues, dict(record.items(LOSSES, vhost)))
