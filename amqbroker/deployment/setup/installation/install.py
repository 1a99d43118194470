"""Installs a bundle on this machine. Every step can be repeated after an interruption."""

import os
import pwd
import stat
import sys
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple, final

import click

from amqbroker import presence
from amqbroker.config import Listener
from amqbroker.config.changes import SETTINGS_NEEDING_RESTART
from amqbroker.config.encryption import key_sources
from amqbroker.console.client import BrokerError, request_in
from amqbroker.deployment.setup.files import SetupError, write_file
from amqbroker.deployment.setup.generation.bundle import Bundle
from amqbroker.deployment.setup.generation.node_files import (
    AUTHORITY,
    BROKER_CONFIG,
    FILES,
    NODE_PAIR,
    SYSTEM,
    ZOOKEEPER_CONFIG,
)
from amqbroker.deployment.setup.installation import (
    checks,
    encryption,
    peers,
    services,
    turns,
    validation,
)
from amqbroker.deployment.setup.installation.changes import Changes
from amqbroker.deployment.setup.installation.fallback import Fallback, is_among
from amqbroker.deployment.setup.installation.running_broker import RunningBroker
from amqbroker.deployment.setup.installation.sandbox import Sandbox
from amqbroker.deployment.setup.installation.services import BROKER, USER, ZOOKEEPER, run
from amqbroker.deployment.setup.installation.start import (
    FORMER_LOGINS,
    RESTART_MARKER,
    NotReadyError,
    ReloadError,
    Start,
)
from amqbroker.deployment.setup.zookeeper import password as zookeeper_password
from amqbroker.deployment.setup.zookeeper import server as zookeeper
from amqbroker.errors import DiskError
from amqbroker.server.installation import (
    CHECK_ENCRYPTION_FILE,
    REJOIN_FILE,
    START_EMPTY_FILE,
    is_empty,
    may_start_blank,
    require_data,
)
from amqbroker.store.directory import ID_FILE_NAME
from amqbroker.store.encryption.in_place import is_half_converted
from amqbroker.store.io.files import RealDisk, lock_holder

_ZOOKEEPER_FILES: Final = (
    *(SYSTEM.config / name for name in (ZOOKEEPER_CONFIG, NODE_PAIR, AUTHORITY)),
    services.UNIT_DIRECTORY / ZOOKEEPER,
)
_RESTRICTIONS: Final = (
    f"the settings were tried as the user {USER}, whose unit hides /home and /root, and forbids "
    "sudo. A drop-in with ProtectHome=no or NoNewPrivileges=no lifts that"
)


class Options(NamedTuple):
    dry_run: bool
    replace_edited: bool
    behind_nat: bool
    force: bool
    force_vote: bool
    from_backup: bool
    new_keys: bool
    restart: bool
    without_key: bool
    timeout: float


@final
class Installation:
    def __init__(self, bundle: Bundle, options: Options) -> None:
        self._bundle = bundle
        self._node = bundle.node
        self._options = options
        self._changes = Changes(bundle, SYSTEM, services.UNIT_DIRECTORY)
        self._layout = self._changes.layout
        self._installed = self._changes.record.bundle if self._changes.record else None
        self._had_server = bool(self._installed and self._installed.node.server_id)
        self._process = lock_holder(self._layout.data) if presence.is_dir(self._layout.data) else ""
        self._was_running = bool(self._process)
        self._answers = peers.ask_all(
            bundle.peers, bundle.files[AUTHORITY], bundle.former_authorities
        )
        # A reload cannot encrypt the data, and would take a new file's users for edits.
        self._needs_stop = self._changes.lacks_config or encryption.needs_conversion(self._changes)
        self._changes_unit = self._changes.unit in self._changes.writes
        wait_s = 0 if options.dry_run else options.timeout
        self._broker = RunningBroker(self._layout.data, SYSTEM.config, wait_s, force=options.force)
        if not options.dry_run:
            self._broker.undo_drain()
        self._was_ready = self._was_running and bool(self._broker.ask("health").get("ready"))

    def run(self) -> None:
        options, changes = self._options, self._changes
        for warning in (*checks.warnings(self._bundle), *encryption.plaintext_warnings(changes)):
            click.echo(f"warning: {warning}", err=True)
        _refuse([*self._problems(), *self._cluster_problems(), *self._data_problems()])
        fallback = Fallback(
            changes, self._process, is_ready=self._was_ready, has_alarm=self._broker.has_own_alarm()
        )
        _refuse(self._setting_problems())
        # New keys stop the whole cluster anyway.
        is_guarded = services.has_systemd() and not changes.has_new_keys
        restarts = self._needs_stop or self._changes_unit or self._broker.has_old_unit()
        restarts |= any(is_among(key, SETTINGS_NEEDING_RESTART) for key in fallback.settings)
        takes_turn = is_guarded and not (options.dry_run or options.force)
        takes_turn &= (
            options.restart or self._changes_zookeeper() or presence.exists(RESTART_MARKER)
        )
        with (
            turns.turn(changes.config.cluster)
            if takes_turn and self._broker.is_member()
            else nullcontext()
        ):
            if is_guarded and restarts and options.restart:
                _refuse(self._broker.spare_problems())
            self._describe()
            if options.dry_run:
                click.echo("This was a dry run: the machine is suitable, and nothing was changed.")
            elif services.has_systemd():
                self._apply(fallback)
            else:
                self._write()
                self._print_commands()

    def _apply(self, fallback: Fallback) -> None:
        options, changed = self._options, self._changes.settings | fallback.settings
        sets_limits = any(is_among(key, ("memory", "disk")) for key in changed)
        start = Start(
            self._changes,
            self._broker,
            options.timeout,
            was_ready=self._was_ready,
            rejects_alarm=sets_limits and not (fallback.had_alarm or options.force),
        )
        self._stop()
        try:
            fallback.save()
            if self._changes_unit and self._was_running:
                self._broker.note_new_unit()
            self._write()
        except DiskError, OSError:
            if self._was_running:
                run("systemctl", "start", "--no-block", BROKER)
            raise
        try:
            start.run(self._pending_nodes(), may_restart=options.restart)
        except NotReadyError as error:
            if not fallback.is_needed():
                raise
            try:
                self._fall_back(fallback, error)
            except SetupError as second:
                raise SetupError(*error.args, "with the previous settings:", *second.args) from None
            raise SetupError(
                *error.args, "the node has returned to its previous settings"
            ) from None
        fallback.keep_only(start.postponed)

    def _fall_back(self, fallback: Fallback, cause: NotReadyError) -> None:
        click.echo("Returning to the previous settings.")
        data, may_restart = self._layout.data, self._options.restart or not self._was_running
        if may_restart and not self._broker.ask("ping"):
            run("systemctl", "stop", BROKER)
        has_keys = encryption.is_encrypted(data) or is_half_converted(RealDisk(data))
        bundle = fallback.bundle(keeps_keys=has_keys and not isinstance(cause, ReloadError))
        changes = Changes(bundle, SYSTEM, services.UNIT_DIRECTORY)
        # The broker may have taken the new keys in an earlier, interrupted installation.
        if any(encryption.key_problems(changes)):
            changes = Changes(fallback.bundle(keeps_keys=True), SYSTEM, services.UNIT_DIRECTORY)
        changes.apply(pwd.getpwnam(USER).pw_gid)
        fallback.keep_only()
        Start(changes, self._broker, self._options.timeout).run(
            self._pending_nodes(), may_restart=may_restart
        )

    def _setting_problems(self) -> list[str]:
        """Check the settings, unless a running broker only reloads those that it has."""
        is_changed = self._changes.settings or self._changes_unit
        if self._was_running and not (self._options.restart or is_changed):
            return []
        sandbox = Sandbox(self._changes, _service_user())
        problems = validation.config_problems(self._changes, sandbox)
        refusals = list(validation.access_problems(self._changes, sandbox))
        if sandbox.is_exact:
            problems, refusals = [], problems + refusals
        for problem in problems + (refusals if self._options.force else []):
            click.echo(f"warning: {problem}", err=True)
        if refusals and not self._options.force:
            return [*refusals, _RESTRICTIONS] if services.has_systemd() else refusals
        return []

    def _changes_zookeeper(self) -> bool:
        return self._options.force_vote or any(x in self._changes.writes for x in _ZOOKEEPER_FILES)

    def _print_commands(self) -> None:
        cluster = self._changes.config.cluster
        if presence.exists(FORMER_LOGINS) and (
            why := zookeeper_password.transfer(FORMER_LOGINS, cluster)
        ):
            click.echo(f"{why}. Repeat this command once all its servers run with the new keys.")
        if encryption.needs_conversion(self._changes):
            click.echo("First encrypt the data with `amqbroker journal convert --in-place`.")
        click.echo("systemd is not running. Start or restart these commands with your supervisor:")
        for unit in self._changes.units:
            click.echo(f"  runuser -u {USER} -- {services.command_line(unit, self._layout)}")

    def _stop(self) -> None:
        if self._changes.has_new_keys:
            click.echo("Stopping the broker.")
            run("systemctl", "stop", BROKER)
        elif self._needs_stop and self._was_running:
            click.echo("Stopping the broker.")
            self._broker.stop()

    def _pending_nodes(self) -> list[str]:
        """Describe the nodes that cannot connect before they have installed their bundles."""
        return [
            f"{each.peer.name}, which needs its new bundle"
            for each in self._answers
            if each.is_stale or (self._options.new_keys and not each.revision)
        ]

    def _problems(self) -> Iterator[str]:
        bundle, installed, data = self._bundle, self._installed, self._layout.data
        yield from checks.access_problems(Path(sys.executable), Path(__file__))
        yield from checks.clock_problems(bundle)
        if not (self._options.behind_nat or (installed and installed.node.host == self._node.host)):
            yield from checks.address_problems(self._node)
        user = _service_user()
        if not is_empty(data) and not (user and data.stat().st_uid == user.pw_uid):
            create = "" if user else f"useradd --system --user-group {USER} && "
            yield f"{data} belongs to another user: run `{create}chown -R {USER}: {data}`"
        if self._was_running and services.has_systemd() and not services.is_running(BROKER):
            yield f"a broker outside {BROKER} uses {data}: stop process {lock_holder(data)}"
        yield from checks.port_problems(self._new_listeners())
        if self._node.server_id:
            try:
                yield from checks.access_problems(*zookeeper.find_software())
            except SetupError as error:
                yield from error.args
        for path in [] if self._options.replace_edited else self._changes.conflicts:
            keys = ", ".join(self._changes.edited_settings) if path.name == BROKER_CONFIG else ""
            yield (
                f"the bundle would overwrite your changes to {keys and f'{keys} in '}{path}: pass "
                "--replace-edited, which keeps a copy of the file"
            )

    def _cluster_problems(self) -> Iterator[str]:
        bundle, installed, options = self._bundle, self._installed, self._options
        if installed is None or installed.revision != bundle.revision:
            # Only an installed machine knows which operators have been revoked.
            may_fork = bool(installed) and options.from_backup
            yield from peers.bundle_problems(bundle, self._answers, may_fork=may_fork)
        if installed:
            yield from checks.lineage_problems(bundle, installed, options.from_backup)
        elif bundle.peers and (self._node.is_added or self._node.is_replacement):
            is_restore = options.from_backup or options.force_vote
            if not (is_restore or any(each.revision for each in self._answers)):
                yield (
                    f"no node answers on port {self._node.ports.control} with a current "
                    "certificate, so the bundle cannot be compared with the cluster: check the "
                    "firewall, and install the others first. If all are lost, pass --from-backup"
                )
        if self._changes.has_new_keys and not options.new_keys:
            yield (
                "the bundle replaces all keys, which stops the cluster until the other machines "
                'have theirs: pass --new-keys (see "Replace all keys" in docs/RECOVERY.md)'
            )
        elif self._changes.has_new_keys:
            yield from self._key_replacement_problems()

    def _key_replacement_problems(self) -> Iterator[str]:
        """Check that the cluster will be able to start again with the new keys."""
        for line in peers.probe_firewalls(self._bundle.peers)[0]:
            yield f"{line}: open these ports before the cluster stops"
        status: dict[str, Any] = {"members": []}
        with suppress(BrokerError):
            status = request_in(self._layout.data, "cluster_status")
        known = [node.name for node in (self._node, *self._bundle.peers)]
        for member in status["members"]:
            if member["running"] and member["name"] not in known:
                yield (
                    f"the directory lacks the node {member['name']}, which would keep the old "
                    "keys: move the directory away, and repeat `replace-keys` with --from for "
                    "every node"
                )

    def _data_problems(self) -> Iterator[str]:
        changes, data = self._changes, self._layout.data
        if self._installed is None:
            yield from checks.data_problems(self._bundle, data)
        try:
            if not may_start_blank(changes.config):
                require_data(self._layout.config, data)
        except DiskError as error:
            yield str(error)
        is_single = not (is_empty(data) or presence.exists(data / ID_FILE_NAME))
        joins = self._bundle.peers and not self._bundle.expects_data()
        if is_single and not joins and changes.lacks_config and changes.config.users:
            yield (
                f"{data} has a single broker's data, whose current passwords were only in "
                f"{self._layout.config / BROKER_CONFIG}: restore that file, or create it with the "
                f"section `users`. `tar -xOf BUNDLE {BROKER_CONFIG}` shows the initial users"
            )
        if self._needs_stop and self._was_running and not self._options.restart:
            yield "the broker must stop to encrypt its data or get a new file: pass --restart"
        yield from encryption.key_problems(changes)
        yield from encryption.space_problems(changes)
        if self._options.without_key:
            return
        if is_empty(data) and not key_sources(changes.config.encryption):
            yield from peers.encryption_problems(self._answers)
            yield from peers.isolation_problems(self._bundle, self._answers)
        plain = ", ".join(each.peer.name for each in self._answers if each.is_encrypted is False)
        if is_single and plain and encryption.is_encrypted(data):
            yield (
                f"{plain} would store this broker's encrypted data in plaintext: see "
                '"Encrypt a generated cluster" in docs/ENCRYPTION.md, or pass --without-key'
            )

    def _new_listeners(self) -> list[Listener]:
        """Return the addresses that the node needs and does not hold yet."""
        config, own = self._changes.config, self._node.ports
        wanted = [*config.listeners, *config.tls_listeners, *config.control.listeners]
        # The broker also runs without its HTTP listeners.
        for name in ("listeners", "tls_listeners", "metrics_listeners"):
            if ("management", name) in self._changes.settings and not self._options.force:
                wanted += getattr(config.management, name)
        if self._was_running:
            # A starting broker does not tell its ports, and a drained one omits some.
            held = {each["port"] for each in self._broker.ask("status").get("listeners", ())}
            wanted = [each for each in wanted if self._was_ready and held and each.port not in held]
        elif self._bundle.peers:
            wanted.append(config.cluster.bind)
        if self._node.server_id and not presence.exists(self._layout.zookeeper_data / "myid"):
            ports = [] if self._had_server else [own.zookeeper, own.quorum, own.election]
            wanted += [Listener(config.cluster.bind.host, port) for port in ports]
        return wanted

    def _describe(self) -> None:
        changes = self._changes
        click.echo(f"Installing the node {self._node.name} of {self._bundle.cluster}:")
        steps = [] if _service_user() else [f"create the user {USER}"]
        steps += [f"write {path}" for path in changes.writes]
        steps += [f"delete {path}" for path in changes.removals]
        for line in [*(steps or ["all files are up to date"]), *changes.notes]:
            click.echo(f"  {line}")

    def _write(self) -> None:
        layout, node = self._layout, self._node
        if not _service_user():
            home = ("--home-dir", str(SYSTEM.data), "--shell", "/usr/sbin/nologin")
            run("useradd", "--system", "--user-group", *home, USER)
        user = pwd.getpwnam(USER)
        for directory in (layout.config / name for name in ("", "tls", "operators", FILES)):
            _make_directory(directory, 0, user.pw_gid, 0o755)
            # The operator may have created it under a strict umask.
            if not (mode := directory.stat().st_mode) & stat.S_IXOTH:
                os.chown(directory, -1, user.pw_gid)
                directory.chmod(mode | stat.S_IRGRP | stat.S_IXGRP)
        _make_directory(layout.data, user.pw_uid, user.pw_gid, 0o700)
        if is_empty(layout.data) and not self._installed:
            write_file(layout.data / START_EMPTY_FILE, "")
            if may_start_blank(self._changes.config) and (node.is_added or node.is_replacement):
                write_file(layout.data / REJOIN_FILE, "")
        if self._options.without_key:
            (layout.data / CHECK_ENCRYPTION_FILE).unlink(missing_ok=True)
        elif is_empty(layout.data) and self._answers and not any(x.revision for x in self._answers):
            write_file(layout.data / CHECK_ENCRYPTION_FILE, "")
        if self._changes.former_login:
            zookeeper_password.remember(FORMER_LOGINS, self._changes.former_login)
        if not presence.exists(services.BACKUP_DIRECTORY):
            _make_directory(services.BACKUP_DIRECTORY, user.pw_uid, user.pw_gid, 0o700)
        if node.server_id:
            data, force = layout.zookeeper_data, self._options.force_vote
            _make_directory(data, user.pw_uid, user.pw_gid, 0o700)
            if self._changes_zookeeper():
                write_file(RESTART_MARKER, "")
            is_new = not (self._had_server or node.is_replacement)
            zookeeper.prepare_directory(data, node.server_id, may_vote_empty=is_new or force)
        for copy in self._changes.apply(user.pw_gid):
            click.echo(f"  your version is now {copy}")


def _refuse(problems: list[str]) -> None:
    if problems:
        raise SetupError(*problems, "nothing was changed")


def _service_user() -> pwd.struct_passwd | None:
    with suppress(KeyError):
        return pwd.getpwnam(USER)
    return None


def _make_directory(path: Path, user: int, group: int, mode: int) -> None:
    """Create a directory, or take over an empty one, such as a mount point."""
    if is_empty(path):
        path.mkdir(parents=True, exist_ok=True)
        os.chown(path, user, group)
        path.chmod(mode)
