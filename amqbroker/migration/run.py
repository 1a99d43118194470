"""The steps of a migration: classify, import, move until the source stays empty, and report."""

from collections.abc import Iterable, Set
from contextlib import suppress
from dataclasses import replace
from time import monotonic, sleep
from typing import Final, final
from urllib.parse import SplitResult

from amqbroker.console.client import EXIT_DATA, EXIT_USAGE, BrokerError
from amqbroker.console.exits import fail
from amqbroker.console.output import (
    escape_controls,
    is_quiet,
    print_rows,
    print_warnings,
    progress_stream,
)
from amqbroker.migration.brokers.exclusion import claim
from amqbroker.migration.brokers.rabbitmq import RabbitMQ
from amqbroker.migration.brokers.record import (
    HOLDINGS,
    LEDGERS,
    LOSSES,
    ROUTE_LOSSES,
    Record,
)
from amqbroker.migration.directions import Cutover, Direction, Rollback
from amqbroker.migration.links.changes import Links
from amqbroker.migration.links.handover import Handover, link_warnings
from amqbroker.migration.messages.mover import RESTART_BATCH_SIZE, Mover, MoverOptions
from amqbroker.migration.messages.pollers import Pollers
from amqbroker.migration.messages.queue_progress import QueueProgress
from amqbroker.migration.messages.shovels import Shovels
from amqbroker.migration.objects.link_values import running_links
from amqbroker.migration.objects.queues import QueueKey, Queues
from amqbroker.migration.objects.routes import Route, RouteWatch
from amqbroker.migration.options import Options
from amqbroker.migration.planning.comparison import surplus_warnings
from amqbroker.migration.planning.plan import Plan, name_some
from amqbroker.migration.planning.safety import LIVE, Risk, Survey, refusal
from amqbroker.migration.progress import ProgressDisplay
from amqbroker.migration.report import Report
from amqbroker.migration.settings import Setting, Settings, differing, with_only
from amqbroker.migration.surveyor import Surveyor
from amqbroker.text.formats import format_count

POLL_S: Final = 0.25
# Listing queues is expensive for a large broker, so the pause between two listings is this many
# times as long as a listing took, up to a maximum.
LISTING_PAUSE_FACTOR: Final = 5
LISTING_PAUSE_MAX_S: Final = 10.0
_READY: Final = "ready: start all consumers at the destination, then switch the publishers"
_LEFT_RUNNING: Final = (
    "shovels keep moving {} until the next run, so that no message expires at the source. To "
    "abandon the migration, switch the clients back, and run it in reverse without --follow"
)
_STILL_FED: Final = "messages keep arriving at the source, most in {}"
_UNSEEN_CLIENTS: Final = (
    "not verified: that no client uses direct reply-to, or an expiration below 5 seconds; such "
    "clients must be stopped for the migration"
)
_UNSEEN_SHOVELS: Final = (
    "without statistics, the shovels of other brokers cannot be seen. To switch one, add a copy "
    "with the new URI, and delete the original once it has caught up; editing it can lose messages"
)
_UNKNOWN_CLIENTS: Final = (
    "without statistics, the source's clients are unknown: retire it only once `rabbitmqctl "
    "list_connections` shows none, and a further run has found no messages"
)
_NO_STATISTICS: Final = (
    "whether RabbitMQ has consumers, and the lengths of its streams: its statistics are disabled"
)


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
        self._display = ProgressDisplay(progress_stream(), is_quiet())
        self._list_queues_at = 0.0
        self._report = Report()
        addresses = rabbitmq.own_addresses(self._direction.amqp_url)
        self._links = Links(rabbitmq, self._record, options.vhost, addresses, options.force)
        self._handover = Handover(self._links, self._record, self._report, options.rollback)
        self._routes = RouteWatch(set(), [])
        self._pollers = Pollers()
        self._settings: Settings = {}
        self._risks: set[Risk] = set()
        self._surveyor = Surveyor(rabbitmq, self._direction, self._shovels, self._record, options)

    def show_plan(self) -> None:
        """Validate the import, and print each queue and every other object that is not live."""
        self._record.load()
        self._surveyor.find_connected_shovels()
        plan = replace(self._surveyor.make_plan(), is_verbose=True)
        survey = self._surveyor.ask_peers(self._surveyor.survey(plan), checks_logins=True)
        self._import(survey, dry_run=True)
        risks = survey.risks()
        print_warnings([f"{risk.safety}: {risk}" for risk in risks] + [_UNSEEN_CLIENTS])
        expected = plan.after_import(self._direction.policies_after_import(plan.definitions))
        print_warnings(
            [
                f"{queue.describe(key)} is not moved: {expected.obstacle(key)}"
                for key, queue in plan.source_queues.items()
                if expected.obstacle(key) and not plan.obstacle(key)
            ]
        )
        _print_plan(expected, risks)
        print_warnings(replace(survey, plan=expected).verdict(risks))

    def run(self) -> None:
        """Migrate. Exit with 65 if that is not safe, and with 70 if messages are left or lost."""
        options, record = self._options, self._record
        # Rollbacks share a temporary user, so only one can run.
        with claim("" if options.rollback else options.vhost) as token:
            if token in str(self._rabbitmq.global_parameters()):
                # A shovel from a queue to itself would reorder it.
                text = f"{self._rabbitmq} leads to this broker"
                raise BrokerError("bad-argument", EXIT_USAGE, text)
            record.load()
            self._links.remove_old_bridges()
            self._settings = self._surveyor.source_settings()
            if options.follow:
                self._surveyor.find_connected_shovels()
            survey = self._surveyor.survey(self._surveyor.make_plan(is_first_look=True))
            survey = self._surveyor.ask_peers(survey, checks_logins=options.follow)
            self._refuse_if_unsafe(survey.risks())
            if options.accept_losses:
                for table in (LOSSES, ROUTE_LOSSES):
                    for key, _ in record.items(table, options.vhost):
                        record.put(table, key, None)
            if not survey.has_statistics:
                self._report.doubts.append(_NO_STATISTICS)
            self._migrate(survey)
            self._print_report()

    def _migrate(self, survey: Survey) -> None:
        options, plan, mover = self._options, survey.plan, self._mover
        self._routes = RouteWatch(plan.routes, running_links(plan.definitions))
        # Links feed the source until they are moved, so an early failure keeps the old shovels.
        leaves_shovels = bool(self._shovels.statuses())
        try:
            self._import(survey, dry_run=False)
            self._add_queues(plan, plan.source_queues)
            mover.stop_all(spared=mover.inherited)
            leaves_shovels = bool(mover.inherited)
            self._hand_over_links(plan)
            if mover.inherited:
                # The ledgers have to be read before the new shovels start counting.
                self._list_destination()
                mover.restart(mover.inherited.values())
            has_settled = self._move_until_interrupted()
            leaves_shovels = False
            is_fed = self._handover.has_unmoved_links or not has_settled
            if options.follow or (mover.inherited and is_fed):
                leaves_shovels = bool(mover.standing())
                self._leave_standing_shovels()
                leaves_shovels = bool(mover.with_shovels())
        except BrokerError as error:
            # With a wrong address, a shovel could read from its own destination.
            is_needed = leaves_shovels or (options.follow and bool(mover.standing()))
            leaves_shovels = is_needed and error.exit_code != EXIT_USAGE
            raise
        finally:
            # After SIGHUP, the terminal is gone.
            with suppress(OSError):
                self._display.clear()
            if not leaves_shovels:
                self._clean_up()
        self._handover.finish(mover.queues)
        if leaves_shovels:
            self._list_destination()
            print_warnings([_LEFT_RUNNING.format(name_some(mover.with_shovels()))])
        else:
            self._list_queues()

    def _move_until_interrupted(self) -> bool:
        """Move messages, and return whether the source has stayed empty.

        Only this step catches Ctrl-C, because the report would not show unfinished links.
        """
        try:
            if self._options.follow and (streams := self._streams_without_history()):
                print_warnings([f"switch no client yet: copying {name_some(streams)} first"])
            return self._move()
        except KeyboardInterrupt:
            if not self._options.follow:
                self._report.failures.append("interrupted before the source had stayed empty")
            return False

    def _hand_over_links(self, plan: Plan) -> None:
        options = self._options
        self._check_routes(plan.source_queues, plan.routes)
        links = self._direction.links(plan.definitions)
        self._handover.begin(
            links, plan.source_queues, moves=options.move_links, follow=options.follow
        )
        # The handover has changed the source's links.
        current = self._surveyor.source_settings()
        self._settings = {each: v for each, v in self._settings.items() if each.is_policy}
        self._settings |= {each: v for each, v in current.items() if not each.is_policy}

    def _leave_standing_shovels(self) -> None:
        """Read the source's final counts, and restart the shovels that outlive the run."""
        mover = self._mover
        mover.stop_all(spared=mover.standing())
        self._list_queues()
        if (count := len(mover.standing())) > RESTART_BATCH_SIZE:
            with suppress(OSError):
                self._display.warn(f"restarting {count:,} shovels")
        mover.leave()

    def _refuse_if_unsafe(self, risks: list[Risk]) -> None:
        options = self._options
        self._risks = set(risks)
        if risks and not options.force:
            has_clients = not options.clients_stopped and self._surveyor.source_clients() != []
            if lines := refusal(risks, follow=options.follow, has_clients=has_clients):
                fail(EXIT_DATA, *map(escape_controls, lines))
        print_warnings([f"{risk.safety}: {risk}" for risk in risks])

    def _import(self, survey: Survey, *, dry_run: bool) -> None:
        plan = survey.plan
        print_warnings(self._direction.import_definitions(plan, dry_run=dry_run))
        print_warnings(surplus_warnings(plan.definitions, survey.destination_definitions))
        print_warnings(link_warnings(running_links(plan.definitions), plan.source_queues))
        print_warnings(plan.warnings())
        if (plan.follow or dry_run) and not (survey.has_statistics or survey.is_rollback):
            print_warnings([_UNSEEN_SHOVELS])
        print_warnings(
            [
                f"the messages waiting in delayed exchange '{key.name}' in vhost '{key.vhost}' "
                "cannot be moved until they are due"
                for key in survey.delayed_counts
            ]
        )

    def _add_queues(self, plan: Plan, keys: Iterable[QueueKey]) -> None:
        """Include queues that have just been imported."""
        running = self._shovels.statuses()
        # Only now do the queues exist at the destination, with the policies that apply there.
        imported = replace(plan, destination_queues=self._direction.destination_queues())
        for key in sorted(keys):
            source, destination = plan.source_queues[key], plan.destination_queues.get(key)
            queue = QueueProgress(key, source, destination, imported.obstacle(key))
            if queue.obstacle and not plan.obstacle(key):
                self._display.warn(f"{queue.name} is not moved: {queue.obstacle}")
            self._mover.add(queue, running.get(self._shovels.identity(key)))

    def _move(self) -> bool:
        """Poll until the source has stayed empty. Return False if the run gives up."""
        mover, options = self._mover, self._options
        counts = (0, mover.remaining())
        started_at = changed_at = incomplete_at = monotonic()
        while True:
            has_polled = self._try_to_poll()
            now, previous = monotonic(), counts
            counts = (mover.moved(), mover.remaining())
            self._display.show(mover.queues.values(), *counts, now)
            is_complete = has_polled and mover.is_complete() and not self._routes.shovel_backlog
            if counts != previous:
                changed_at = now
            if counts != previous or not is_complete:
                incomplete_at = now
            if options.follow and has_polled:
                self._announce()
            if not options.follow:
                if is_complete and now - incomplete_at >= options.settle_s:
                    return True
                if is_complete and now - started_at >= options.settle_s:
                    if self._report.failures:
                        # A link that could not be moved may feed the source indefinitely.
                        return False
                    if counts[0] > sum(previous):
                        busiest = max(mover.queues.values(), key=lambda queue: queue.moved)
                        self._display.warn(_STILL_FED.format(busiest.name))
                if not is_complete and now - changed_at >= options.give_up_s:
                    self._display.warn(f"no message has moved for {options.give_up_s:g} s")
                    return False
                is_overdue = not is_complete and now - started_at >= options.give_up_s
                if is_overdue and mover.remaining() and mover.has_only_future_messages():
                    return False
            sleep(POLL_S)

    def _streams_without_history(self) -> list[QueueKey]:
        return [key for key, queue in self._mover.queues.items() if queue.lacks_history]

    def _announce(self) -> None:
        """Tell the operator which clients may switch or stop. The display prints each line once."""
        if not self._streams_without_history():
            self._display.warn(_READY)
        for key, queue in self._mover.queues.items():
            is_read = queue.has_shovel and queue.is_connected
            covered = f"covered: the source's consumers of {key} may stop"
            if is_read and queue.needs_standing_shovel:
                self._display.warn(covered)
            elif not queue.needs_standing_shovel and self._display.retract(covered):
                text = f"{key} has lost its shovel, and needs its consumers at the source again"
                self._display.warn(text)
                self._report.doubts.append(text)

    def _try_to_poll(self) -> bool:
        """Poll both brokers, and return whether they responded. Either one may be restarting."""
        try:
            if (start := monotonic()) >= self._list_queues_at:
                self._list_queues()
                factor = 1 if self._must_watch_closely() else LISTING_PAUSE_FACTOR
                pause_s = min((monotonic() - start) * factor, LISTING_PAUSE_MAX_S)
                self._list_queues_at = monotonic() + pause_s
            self._mover.poll(monotonic())
        except BrokerError as error:
            if error.exit_code in (EXIT_USAGE, EXIT_DATA):
                raise
            self._display.warn(f"{error.plain_explanation}; retrying")
            self._mover.check_again()
            return False
        return True

    def _must_watch_closely(self) -> bool:
        """Return whether a queue would drop messages if it got its shovel late."""
        return any(
            queue.source.needs_consumer and (queue.is_switched or queue.source.consumers)
            for queue in self._mover.queues.values()
            if not (queue.has_shovel or queue.obstacle)
        )

    def _list_queues(self) -> None:
        """Update the counts, and import what applications have declared meanwhile."""
        queues, routes = self._surveyor.source_queues(), self._surveyor.source_routes()
        known = self._mover.queues
        # Applications declare temporary queues all the time, and those are never moved.
        has_new = any(key not in known and not queue.is_temporary for key, queue in queues.items())
        settings = self._surveyor.source_settings()
        changed = differing(self._settings, settings)
        if has_new or changed or self._routes.added(queues, routes):
            plan = self._surveyor.make_plan()
            policies = {each for each in changed if each.is_policy and each in settings}
            self._direction.import_topology(with_only(plan.definitions, policies), force=plan.force)
            self._report_changes(self._surveyor.survey(plan).risks(), policies, changed - policies)
            self._settings = settings
            queues, routes = plan.source_queues, set(plan.routes)
            self._add_queues(plan, queues.keys() - known.keys())
        self._check_routes(queues, routes)
        self._mover.update_source(queues)
        self._list_destination()

    def _list_destination(self) -> None:
        listed = self._direction.with_unlisted_consumers(self._direction.destination_queues())
        destination = self._handover.without_early_consumers(listed)
        now = monotonic()
        self._mover.update_destination(self._pollers.as_consumers(destination, now), now)

    def _report_changes(
        self, risks: list[Risk], imported: Set[Setting], others: Set[Setting]
    ) -> None:
        """Report what the classification at the start did not cover, now and at the end."""
        doubts = [f"that no message missed the change of {each}" for each in sorted(imported)]
        doubts += [f"now {risk.safety}: {risk}" for risk in risks if risk not in self._risks]
        failures = [
            f"{each} has changed at the source only: switch no more clients, run this command "
            "again, and read its warnings"
            for each in sorted(others)
        ]
        self._risks.update(risks)
        self._report.doubts += doubts
        self._report.failures += failures
        for line in (*(f"not verified: {text}" for text in doubts), *failures):
            self._display.warn(line)

    def _check_routes(self, queues: Queues, routes: Set[Route]) -> None:
        losses = self._routes.update(queues, routes, self._direction.unroutable_counts())
        for key, count in losses.items():
            self._record.put(ROUTE_LOSSES, key, self._record.get(ROUTE_LOSSES, key, 0) + count)

    def _clean_up(self) -> None:
        try:
            self._mover.stop_all()
            self._direction.clean_up()
        except BrokerError:
            self._display.warn("the shovels may still be running: run this command again")
            raise

    def _print_report(self) -> None:
        report, record, vhost = self._report, self._record, self._options.vhost
        for key, queue in sorted(self._mover.queues.items()):
            report.doubts += [f"{queue.name}: {text}" for text in queue.account.close(queue.source)]
            record.put(LOSSES, key, dict(queue.account.losses))
            record.put(LEDGERS, key, None)
            record.put(HOLDINGS, key, queue.account.holding)
        record.save()
        report.add_delayed(self._surveyor.delayed_in_rabbitmq())
        report.add_routes(self._routes.gaps, dict(record.items(ROUTE_LOSSES, vhost)))
        losses = dict(record.items(LOSSES, vhost))
        report.print(self._mover.queues, losses, self._next_step(), follow=self._options.follow)

    def _next_step(self) -> str:
        """Return the step that follows a run without failures."""
        if self._options.follow or self._handover.has_unmoved_links:
            return "switch all clients, and run this command with --move-links and without --follow"
        if (rows := self._surveyor.source_clients()) is None:
            return _UNKNOWN_CLIENTS
        clients = [f"{row.get('name')} ({row.get('user')})" for row in rows]
        if not clients:
            source = "the source's virtual host" if self._options.vhost else "the source"
            return f"{source} has no clients; once all use the destination, you can retire it"
        return (
            "switch or stop the source's last clients, and run this command again. It has "
            f"{format_count(len(clients), 'connection')}, such as {', '.join(sorted(clients)[:5])}"
        )


def _print_plan(plan: Plan, risks: list[Risk]) -> None:
    verdicts = {(risk.kind, risk.key): [risk.safety, risk.reason] for risk in risks}
    rows: list[list[object]] = []
    for key, queue in sorted(plan.source_queues.items()):
        obstacle = plan.obstacle(key)
        action = f"skip: {obstacle}" if obstacle else "copy" if queue.is_stream else "move"
        queue_type = "delayed" if queue.delayed_exchange else queue.type
        name = queue.delayed_exchange or key.name
        unreachable = verdicts.get(("vhost", QueueKey("", key.vhost)))
        verdict = verdicts.pop(("queue", key), unreachable or [LIVE, ""])
        rows.append([key.vhost, name, queue_type, queue.messages, action, "queue", *verdict])
    rows += [[*key, "", None, "", kind, *verdict] for (kind, key), verdict in verdicts.items()]
    print_rows(["vhost", "name", "type", "messages", "action", "kind", "safety", "reason"], rows)
