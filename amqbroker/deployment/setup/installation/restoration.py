"""The steps of `amqbroker restore`."""

import asyncio
import os
import shutil
import socket
import sys
import tarfile
import time
import zlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

import click

from amqbroker import presence
from amqbroker.cluster.definitions.log import stored_entries
from amqbroker.cluster.member import REGISTER_RECORD
from amqbroker.cluster.membership.coordinator import CoordinatorError
from amqbroker.cluster.membership.node_id import IDS_RECORD
from amqbroker.cluster.membership.register import Member, Register, RegisterError, decode
from amqbroker.cluster.transport.packing import Unpacker
from amqbroker.config import Cluster, Config
from amqbroker.console.configuration import load_keyring_or_exit
from amqbroker.console.conversion import convert_directory
from amqbroker.console.inspection import data_size, inspect_with_progress
from amqbroker.console.progress import Progress
from amqbroker.core.definitions.encoding import QUEUE_KIND, KeyReader
from amqbroker.core.names import queue_resource
from amqbroker.deployment.setup.files import SetupError
from amqbroker.deployment.setup.installation import encryption, services
from amqbroker.deployment.setup.installation.peers import ANSWER_TIMEOUT_S, CONNECT_TIMEOUT_S
from amqbroker.server.cluster import namespaces
from amqbroker.server.cluster.credentials import PeerCredentials, load_credentials
from amqbroker.server.cluster.handshake import PROBE_ID, PeerHandshake
from amqbroker.server.cluster.identity import store_node_id
from amqbroker.server.cluster.reachability import SESSION_END_S, SESSION_POLL_S
from amqbroker.server.cluster.resolver import split_host
from amqbroker.server.cluster.restore_notice import RestoreNotice, read_notice
from amqbroker.server.cluster.zookeeper import ZooKeeper, settings_of
from amqbroker.server.tls.certificates import TlsError
from amqbroker.store.directory import BACKUP_NOTE_NAME, ID_FILE_NAME, LOCK_NAME, REASON_NAME
from amqbroker.store.format.records import journal_number
from amqbroker.store.horizon_seal import SEAL_NAME
from amqbroker.store.io import swap
from amqbroker.store.io.files import DirectoryLock, lock_holder
from amqbroker.store.io.open_file import sync_all
from amqbroker.store.io.origin import mark_as_copy
from amqbroker.store.journal.local_records import local_key, local_records
from amqbroker.text.formats import format_size
from amqbroker.wire.tables import decode_table

# A copy of a data directory has these too. They would make the node pass for the original.
# The two notes would keep its links paused.
_omitted = shutil.ignore_patterns(
    *(ID_FILE_NAME, SEAL_NAME, LOCK_NAME, ".*", "*.sock", "restore.*", "lost+found"),
    *(BACKUP_NOTE_NAME, REASON_NAME),
)


class Options(NamedTuple):
    node_only: bool
    partial: bool
    force: bool


def restore_backup(
    backup: Path, config: Config, data: Path, options: Options, *, is_installed: bool
) -> Path | None:
    """Return the place of the previous data. Raises SetupError, DiskError or OSError."""
    cluster, node_only = config.cluster, options.node_only
    if problem := namespaces.pod_problem():
        raise SetupError(problem)
    if (
        not cluster.name
        and (cluster.node or presence.exists(data / ID_FILE_NAME))
        and not node_only
    ):
        raise SetupError(f"{data} belongs to a cluster node: pass its file with --config")
    data.mkdir(mode=0o700, parents=True, exist_ok=True)
    if process := lock_holder(data):
        others = ", and those of all other nodes" if cluster.name and not node_only else ""
        raise SetupError(
            f"a broker or another command is running in {data} (process {process}): stop it{others}"
        )
    if is_installed:
        shutil.chown(data, services.USER, services.USER)
    lock = DirectoryLock(data)
    state = "the restore is unfinished: repeat the command"
    try:
        _hand_over(data / LOCK_NAME, data)
        swap.finish(data)
        staged, unfinished, state = swap.stage(data), state, "nothing was changed"
        _hand_over(staged.parent, data)
        _copy(backup, staged)
        saved, own_id = _verify(backup, staged, config, options), uuid4().hex
        if saved:
            store_node_id(staged, own_id)
        paths = list(staged.parent.rglob("*"))
        with Progress("Syncing", len(paths)) as bar:
            for path in paths:
                _hand_over(path, data)
                bar.advance(1)
        state = unfinished
        if saved and not node_only:
            asyncio.run(_announce(cluster, own_id, saved, options.force))
        swap.commit(data)
        return swap.finish(data)
    except TlsError as error:
        raise SetupError(str(error)) from None
    except KeyboardInterrupt:
        raise SetupError(f"interrupted, and {state}") from None
    finally:
        swap.discard(data)
        lock.release()


def _hand_over(path: Path, data: Path) -> None:
    """Make a file durable, and give it to the owner of the data directory."""
    descriptor, owner = os.open(path, os.O_RDONLY | os.O_NOFOLLOW), data.stat()
    try:
        if os.geteuid() == 0:
            os.fchown(descriptor, owner.st_uid, owner.st_gid)
        sync_all(descriptor)
    finally:
        os.close(descriptor)


def _copy(backup: Path, staged: Path) -> None:
    """Put the backup's files in `staged`, from whichever directory level has the journal."""
    unpacked = staged.with_name("unpacked")
    if not presence.is_dir(backup):
        try:
            _unpack(backup, unpacked)
        except (tarfile.TarError, EOFError, zlib.error) as error:
            raise SetupError(f"{backup} is damaged or is not a tar archive: {error}") from None
    source = backup if presence.is_dir(backup) else unpacked
    while len(paths := list(source.glob("*"))) == 1 and presence.is_dir(paths[0]):
        source = paths[0]
    if not any(journal_number(path.name) for path in paths):
        raise SetupError(f"{backup} is not a backup: it has no journal file")

    def copy(original: str, target: str) -> None:
        bar.advance(os.path.getsize(shutil.copy(original, target)))

    transfer = copy if presence.is_dir(backup) else shutil.move
    with Progress("Copying", data_size(source), unit=format_size) as bar:
        shutil.copytree(source, staged, ignore=_omitted, copy_function=transfer, dirs_exist_ok=True)
    mark_as_copy(staged)
    for path in (staged, *staged.rglob("*")):
        path.chmod(0o700 if presence.is_dir(path) else 0o600)


def _unpack(backup: Path, target: Path) -> None:
    is_piped = str(backup) == "-"
    with (
        sys.stdin.buffer if is_piped else backup.open("rb") as stream,
        Progress("Unpacking", 0 if is_piped else backup.stat().st_size, unit=format_size) as bar,
        tarfile.open(fileobj=bar.counting(stream), mode="r|*") as archive,
    ):
        for member in archive:
            path = target / member.name.lstrip("/")
            if ".." in Path(member.name).parts or not (member.isfile() or member.isdir()):
                raise tarfile.TarError(f"{member.name} is not a file of a backup")
            (path if member.isdir() else path.parent).mkdir(parents=True, exist_ok=True)
            if content := archive.extractfile(member):
                with path.open("wb") as file:
                    shutil.copyfileobj(content, file)


def _verify(backup: Path, staged: Path, config: Config, options: Options) -> Register | None:
    """Make sure that the broker can open the copy. In a cluster, return the copy's register."""
    keyring, is_encrypted = load_keyring_or_exit(config, staged), encryption.is_encrypted(staged)
    if is_encrypted and keyring is None:
        raise SetupError(f"{backup} is encrypted, but the configuration has no key")
    report = inspect_with_progress(staged, keyring if is_encrypted else None)
    if report.refusal or report.recovered is None:
        problems = map(str, filter(None, [*report.problems, report.refusal]))
        raise SetupError(*problems, f"{backup} cannot be used, and nothing was changed")
    if report.problems and not options.force:
        advice = "pass --force to restore what is intact"
        raise SetupError(*map(str, report.problems), f"{backup} cannot be used as it is: {advice}")
    for problem in report.problems:
        click.echo(f"warning: {problem}", err=True)
    if config.cluster.name and not (options.node_only or options.partial):
        _require_all_queues(report.recovered.definitions)
    record = report.recovered.definitions.get(local_key(REGISTER_RECORD))
    if config.cluster.name and not record:
        raise SetupError(
            f"{backup} is from a single broker: restore it to one, and move its data into the "
            "cluster with `amqbroker ctl migrate`"
        )
    if keyring is not None and not is_encrypted:
        convert_directory(staged, keyring, keyring)
    return decode(record, 0) if record and config.cluster.name else None


def _newest_definitions(stored: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Apply the pending changes, as the restored node will. They may have been committed."""
    definitions = dict(stored)
    for entry in stored_entries(local_records(stored)):
        if entry.is_snapshot:
            definitions = {}
        for change in entry.decode():
            if change.value is None:
                definitions.pop(change.key, None)
            else:
                definitions[change.key] = change.value
    return definitions


def _require_all_queues(definitions: Mapping[bytes, bytes]) -> None:
    """Refuse to replace the other nodes' data with a backup that lacks their queues."""
    unpacker, own, lacking = Unpacker(definitions.get(local_key(IDS_RECORD), b"")), set(), []
    while unpacker.has_more():
        own.add(unpacker.text())
    for key, value in _newest_definitions(definitions).items():
        if own and (reader := KeyReader(key)).kind == QUEUE_KIND:
            table: Any = decode_table(value)
            holders = table["mirrors"]["in_sync"] if "mirrors" in table else [table.get("leader")]
            if any(holders) and own.isdisjoint(holders):
                vhost = reader.name()
                lacking.append(queue_resource(reader.name(), vhost))
    if lacking:
        more = f" and {len(lacking) - 1:,} more" if lacking[1:] else ""
        raise SetupError(
            f"the backup has no in-sync replica of {lacking[0]}{more}: first restore the other "
            "nodes' own backups with --node-only, and then repeat this command with --partial",
            "nothing was changed",
        )


def _require_same_cluster(saved: Register, present: Register) -> None:
    """A cluster that was installed again has a new id, and a copy of one has new addresses."""
    addresses = sorted({each.address for each in saved.known_nodes()})
    is_elsewhere = not any(each.address in addresses for each in present.known_nodes())
    if saved.cluster_id != present.cluster_id and is_elsewhere:
        raise SetupError(
            f"the backup is from another cluster ({', '.join(addresses)}): pass --force to replace "
            "this one's queues and users with it, and to run its links here",
            "nothing was changed",
        )


async def _announce(cluster: Cluster, own_id: str, saved: Register, force: bool) -> None:
    access = load_credentials(cluster)
    zookeeper = ZooKeeper(settings_of(cluster, access))
    notice = RestoreNotice(own_id, cluster.node, _ids(saved))
    deadline = time.monotonic() + 2 * ANSWER_TIMEOUT_S
    await zookeeper.open()
    try:
        while True:
            try:
                if not force and (found := await zookeeper.read()):
                    with suppress(RegisterError):
                        _require_same_cluster(saved, decode(found.data, found.version))
                return await _replace_register(zookeeper, access, notice, force)
            except CoordinatorError as error:
                if time.monotonic() > deadline:
                    raise SetupError(str(error), "correct that, and repeat this command") from None
                await asyncio.sleep(SESSION_POLL_S)
    finally:
        await zookeeper.close()


async def _replace_register(
    zookeeper: ZooKeeper, access: PeerCredentials, notice: RestoreNotice, force: bool
) -> None:
    """Store the notice, unless a node is running."""
    found, superseded = await zookeeper.read(), set(notice.superseded)
    members: list[Member] = []
    if found and (earlier := read_notice(found.data)):
        if earlier.node_name != notice.node_name and not force:
            raise SetupError(
                f"the cluster is being restored on {earlier.node_name}: start that node, or pass "
                "--force to use this backup instead",
                "nothing was changed",
            )
        superseded |= {earlier.node_id, *earlier.superseded} - {notice.node_id}
    elif found:
        with suppress(RegisterError):
            register = decode(found.data, found.version)
            members = [x for x in register.known_nodes() if not namespaces.is_foreign(x.address)]
            superseded.update(_ids(register))
    # A node that is cut off from ZooKeeper has no session, and a killed one keeps it for a while.
    running = {each.name for each in members if each.number and _answers(each, access)}
    names, deadline = {each.id: each.name for each in members}, time.monotonic() + SESSION_END_S
    while not running and (present := await zookeeper.present_nodes()):
        if time.monotonic() > deadline:
            running = {names.get(each, f"the node with the id {each}") for each in present}
        await asyncio.sleep(SESSION_POLL_S)
    if running:
        raise SetupError(
            f"the cluster is running: stop the broker on {', '.join(sorted(running))}. To restore "
            "only this node's unreplicated queues, pass --node-only",
            "nothing was changed",
        )
    value = notice._replace(superseded=sorted(superseded)).encode()
    if not await zookeeper.write(value, found.version + 1 if found else 1):
        raise CoordinatorError("another process is changing the cluster's member list")


def _ids(register: Register) -> list[str]:
    return [*register.superseded, *(each.id for each in register.known_nodes())]


def _answers(member: Member, access: PeerCredentials) -> bool:
    """Return whether a node of this cluster, and not just a proxy, listens at an address."""
    address, tls = split_host(member.address), access.client_tls
    handshake = PeerHandshake(access.cluster, PROBE_ID, *access.secrets, connects=True)
    with (
        suppress(OSError),
        socket.create_connection(address, CONNECT_TIMEOUT_S) as plain,
        tls.wrap_socket(plain, server_hostname=address[0]) if tls else plain as connection,
    ):
        connection.sendall(handshake.take_output())
        return bool(connection.recv(1))
    return False
