"""The coordinator for multi-machine clusters, which stores the register in one znode.

A node prefers the server on its own machine, because a freeze of another machine must not block the
write that bypasses it. After a timeout or any other connection failure, the next request opens a
new session on another server.

If a user is configured, that user owns the znode. ZooKeeper lets anyone with delete permission on
the parent delete a znode, but only if it has no children. The register therefore gets a guard child
that only its owner can delete.

Each session also has an ephemeral znode beside the register, `NAME@NODE_ID@NUMBER`. Only the
recovery commands read these, to tell an unreachable node from a stopped one.
"""

import asyncio
import logging
import random
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, override

from kazoo.exceptions import (
    AuthFailedError,
    BadVersionError,
    ConnectionClosedError,
    ConnectionLoss,
    KazooException,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
    SessionExpiredError,
)
from kazoo.security import ACL, OPEN_ACL_UNSAFE, Permissions, make_acl, make_digest_acl

from amqbroker.cluster.membership.coordinator import (
    Coordinator,
    CoordinatorError,
    ServerState,
    Survey,
    VersionedValue,
)
from amqbroker.config import Cluster
from amqbroker.server.cluster.connector import describe_failure
from amqbroker.server.cluster.credentials import PeerCredentials
from amqbroker.server.cluster.resolver import Resolver, split_host
from amqbroker.server.cluster.slow_hosts import SlowHosts
from amqbroker.server.cluster.zookeeper_attempts import SessionAttempts
from amqbroker.server.cluster.zookeeper_servers import (
    TIMEOUT_S,
    Server,
    ask_role,
    find_strangers,
)
from amqbroker.server.cluster.zookeeper_session import CONNECT_TIMEOUT_S, Session

logger = logging.getLogger("amqbroker.cluster")


# The request timeout. It is shorter than the time after which a silent member is removed.
REQUEST_TIMEOUT_S: Final = 2.0
# A server that timed out is skipped for this long, unless all servers have timed out.
SERVER_BACKOFF_S: Final = 5.0
# The name of the child znode that protects the register from deletion.
GUARD_ZNODE_NAME: Final = "guard"

# Errors that report the state of the znode. Any other error may go away in a new session.
_ZNODE_ERRORS: Final = (NoNodeError, NoAuthError, BadVersionError, NodeExistsError)
# Errors that indicate a broken session and say nothing about the znode.
_SESSION_ERRORS: Final = (
    OSError,
    ValueError,
    ConnectionLoss,
    ConnectionClosedError,
    SessionExpiredError,
)
# The ACL of the parent znode, which is shared by the clusters of all users.
_SHARED_ACL: Final = make_acl("world", "anyone", read=True, create=True, delete=True)


class ZooKeeperSettings:
    """Connection settings for ZooKeeper.

    `hosts` has the form `host:port,host:port`. `tls` returns the SSL context for a new connection.
    """

    def __init__(
        self,
        hosts: str,
        path: str,
        username: str = "",
        password: str = "",
        tls: Callable[[], ssl.SSLContext] | None = None,
    ) -> None:
        self.hosts = hosts
        self.path = path
        self.login = f"{username}:{password}" if username else ""
        self.acl = [make_digest_acl(username, password, all=True)] if username else OPEN_ACL_UNSAFE
        self.tls = tls


def settings_of(cluster: Cluster, access: PeerCredentials) -> ZooKeeperSettings:
    """Return the settings for a cluster's register."""
    zookeeper, certificates = cluster.zookeeper, access.zookeeper
    return ZooKeeperSettings(
        ",".join(str(host) for host in zookeeper.hosts),
        f"/amqbroker/{cluster.name}",
        zookeeper.user,
        zookeeper.password,
        None if certificates is None else lambda: certificates.context,
    )


def _cause_of(error: BaseException) -> str:
    is_specific = isinstance(error, TimeoutError) or (isinstance(error, OSError) and error.errno)
    return describe_failure(error) if is_specific else "connection closed"


class ZooKeeper(Coordinator):
    """A coordinator backed by ZooKeeper."""

    def __init__(self, settings: ZooKeeperSettings, resolver: Resolver | None = None) -> None:
        self._resolver = resolver or Resolver()
        self._hosts = [split_host(each) for each in settings.hosts.split(",")]
        self._node = ""
        self._has_cluster = False
        # Whether the last answered read has found the register.
        self._has_found_value = False
        # Whether the current session has its ephemeral znode.
        self._is_announced = False
        self._settings = settings
        self._path = settings.path
        self._parent_path = settings.path.rpartition("/")[0]
        self._is_open = False
        self._session: Session | None = None
        self._server: Server | None = None
        # The session in which the value was last read.
        self._read_session: Session | None = None
        # Whether the session is on another machine, although the local server is serving.
        self._is_away = False
        self._attempts = SessionAttempts(settings.tls, settings.login)
        self._slow_servers = SlowHosts()
        # Maps each server that timed out to the time at which it may be tried again.
        self._skip_until: dict[Server, float] = {}
        # Whether this node has written the register and has yet to restrict its ACL.
        self._must_restrict_acl = False
        # The serving servers at the last comparison, and how they differed.
        self._compared: dict[Server, ServerState] = {}
        self._split = ""

    @override
    async def open(self) -> None:
        """Allow requests. The first request opens the connection."""
        self._is_open = True

    @override
    async def read(self) -> VersionedValue | None:
        """Read the latest value, after syncing the connected server with the ZooKeeper leader."""

        async def sync_and_get(session: Session) -> VersionedValue:
            # This server may lag behind the leader, so sync before reading.
            await session.wait_for(session.client.sync_async(self._path))
            try:
                data, stat = await session.wait_for(session.client.get_async(self._path))
            except NoNodeError:
                if self._has_found_value:
                    # The ephemeral znode may have been deleted together with the register.
                    self._is_announced = self._has_found_value = False
                if self._has_cluster:
                    self._announce_in(session, may_lack_parent=True)
                raise
            self._has_cluster = self._has_found_value = True
            self._read_session = session
            self._announce_in(session, may_lack_parent=False)
            return VersionedValue(data, stat.version + 1)

        if self._is_away and self._session is not None:
            self._session.abort()
            self._session = self._server = None
        self._is_away = False
        try:
            found = await self._request(sync_and_get)
        except NoNodeError:
            return None
        except NoAuthError:
            raise self._access_error() from None
        await self._restrict_acl_if_needed()
        return found

    @override
    async def write(self, data: bytes, version: int) -> bool:
        if not await self._write(data, version):
            return False
        self._must_restrict_acl = bool(self._settings.login)
        await self._restrict_acl_if_needed()
        return True

    @override
    async def amend(self, data: bytes, version: int) -> bool:
        """Write in the session of the last read, which would not have survived a loss of data."""
        session = self._session
        if session is None or session is not self._read_session or not session.client.connected:
            return False
        return await self._write(data, version)

    async def _write(self, data: bytes, version: int) -> bool:

        async def write(session: Session) -> None:
            if version == 1:
                await self._create_znode(session, data)
            else:
                set_async = session.client.set_async(self._path, data, version - 2)
                await session.wait_for(set_async)

        try:
            await self._request(write)
        except BadVersionError, NodeExistsError, NoNodeError:
            return False
        except NoAuthError:
            raise (self._access_error() if version > 1 else self._create_error()) from None
        return True

    @override
    def announce(self, node: str, *, has_cluster: bool) -> None:
        self._node, self._has_cluster = node, has_cluster

    def _announce_in(self, session: Session, *, may_lack_parent: bool) -> None:
        if self._node and not self._is_announced:
            self._is_announced = True
            # The results are not awaited, because the cluster works without these znodes.
            if may_lack_parent:
                session.client.create_async(self._parent_path, b"", self._parent_acl())
            path, acl = f"{self._path}@{self._node}@", self._settings.acl
            session.client.create_async(path, b"", acl, ephemeral=True, sequence=True)

    @override
    async def present_nodes(self) -> set[str]:

        async def list_siblings(session: Session) -> list[str]:
            return list(
                await session.wait_for(session.client.get_children_async(self._parent_path))
            )

        try:
            paths = [f"{self._parent_path}/{name}" for name in await self._request(list_siblings)]
        except NoNodeError, NoAuthError:
            return set()
        return {path.split("@")[1] for path in paths if path.startswith(f"{self._path}@")}

    @override
    async def close(self) -> None:
        self._is_open = False
        self._attempts.abort()
        self._slow_servers.close()
        session, self._session = self._session, None
        if session is not None:
            await session.close()

    # The ensemble.

    @override
    async def survey(self) -> Survey:
        states = await self._ask_servers()
        serving = {server: state for server, state in states.items() if not state.error}
        is_at_home = self._server is None or self._server.is_local()
        self._is_away = not is_at_home and any(server.is_local() for server in serving)
        if self._split or not serving.items() <= self._compared.items():
            await self._compare(serving)
        return Survey(tuple(states.values()), self._split)

    @override
    async def check_creation(self) -> None:
        if len(self._hosts) == 1 and len(await self._servers()) == 1:
            return

        async def create_parent(session: Session) -> None:
            acl = self._parent_acl()
            await session.wait_for(session.client.create_async(self._parent_path, b"", acl))

        with suppress(NodeExistsError, NoAuthError):
            await self._request(create_parent)
        states = await self._ask_servers()
        serving = {server: state for server, state in states.items() if not state.error}
        if not await self._compare(serving):
            raise CoordinatorError("the ZooKeeper servers could not be compared with each other")
        if self._split:
            raise CoordinatorError(f"the cluster is not created, because {self._split}")
        # A member of an ensemble serves only with a majority, but a standalone server always does.
        is_standalone = any(state.role == "standalone" for state in serving.values())
        if is_standalone and 2 * len(serving) <= len(states):
            raise CoordinatorError(
                f"the cluster is not created, because ZooKeeper at {min(serving)} is standalone, "
                "and the servers that are down may have the cluster. List only the servers of one "
                "ensemble in cluster.zookeeper.hosts"
            )

    async def _compare(self, serving: dict[Server, ServerState]) -> bool:
        """Update `_split`, and return whether the comparison was conclusive."""
        servers, settings = list(serving), self._settings
        strangers = await find_strangers(servers, self._parent_path, settings.tls, settings.login)
        if strangers is None:
            return False
        self._compared, self._split = serving, ""
        if strangers:
            names = " and ".join(serving[each].address for each in (servers[0], strangers[0]))
            self._split = (
                f"the ZooKeeper servers {names} are not one ensemble. Each zoo.cfg needs the same "
                "server.N lines, and each server its own myid"
            )
        return True

    async def _ask_servers(self) -> dict[Server, ServerState]:
        found = await asyncio.gather(*(self._ask_host(host, port) for host, port in self._hosts))
        return {server: state for states in found for server, state in states}

    async def _ask_host(self, host: str, port: int) -> list[tuple[Server, ServerState]]:
        """A host is one server. If it is the only one, each of its addresses is a server."""
        servers = [Server(*each, port) for each in await self._resolver.resolve([host], TIMEOUT_S)]
        if not servers:
            unknown = Server(host, "", port)
            return [(unknown, ServerState(str(unknown), error=self._resolver.problem(host)))]
        found = await asyncio.gather(*map(self._ask_server, sorted(servers)))
        best = min(found, key=lambda each: bool(each[1].error))
        # IPv4 and IPv6 lead to the same servers.
        family = [each for each in found if (":" in each[0].address) == (":" in best[0].address)]
        if len(self._hosts) > 1 or len(family) == 1:
            return [best]
        return [(s, state._replace(address=f"{s} ({s.address})")) for s, state in family]

    async def _ask_server(self, server: Server) -> tuple[Server, ServerState]:
        try:
            query = partial(ask_role, server, self._settings.tls)
            return server, ServerState(str(server), await self._slow_servers.ask(server, query))
        except OSError as error:
            return server, ServerState(str(server), error=describe_failure(error))

    # Sessions.

    async def _request[T](self, operation: Callable[[Session], Awaitable[T]]) -> T:
        """Run a request in the current or a new session. Raises CoordinatorError or one of
        `_ZNODE_ERRORS`.
        """
        session = self._session
        if session is not None and not session.client.connected:
            session.abort()
            session = None
        if session is None:
            session = self._session = await self._connect()
            self._is_announced = False
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                return await operation(session)
        except _ZNODE_ERRORS:
            raise
        except BaseException as error:
            self._session = None
            session.abort()
            if isinstance(error, _SESSION_ERRORS):
                self._avoid_server_on_timeout(error)
                raise self._unreachable_error([_cause_of(error)]) from None
            if isinstance(error, KazooException):
                raise CoordinatorError(
                    f"ZooKeeper rejected a request for {self._path}: {type(error).__name__}"
                ) from None
            raise

    async def _connect(self) -> Session:
        """Open a session on the first server that accepts one."""
        if not self._is_open:
            raise CoordinatorError("the connection to ZooKeeper is closed")
        reasons, causes = [], []
        # A TLS handshake needs only the server itself, but a session needs its ensemble.
        wait_s = REQUEST_TIMEOUT_S if self._settings.tls is None else CONNECT_TIMEOUT_S
        for server in await self._servers():
            self._server = server
            try:
                self._server, session = await self._attempts.connect(server, wait_s)
            except Exception as error:
                self._avoid_server_on_timeout(error)
                if isinstance(error, ssl.SSLError):
                    reasons.append(
                        f"TLS error connecting to ZooKeeper at {server} "
                        f"(cluster.zookeeper.tls): {error}"
                    )
                elif isinstance(error, AuthFailedError):
                    reasons.append(f"ZooKeeper at {server} rejected cluster.zookeeper.user")
                else:
                    causes.append(_cause_of(error))
            else:
                self._skip_until.pop(self._server, None)
                return session
        # Pick the reason deterministically, because the error is logged again whenever its text
        # changes.
        raise CoordinatorError(min(reasons)) if reasons else self._unreachable_error(causes)

    async def _servers(self) -> list[Server]:
        """Return the servers to try: those after the last one used, or first the local one."""
        loop = asyncio.get_running_loop()
        found = await self._resolver.resolve([host for host, _ in self._hosts], CONNECT_TIMEOUT_S)
        servers = sorted(
            {Server(host, ip, port) for host, port in self._hosts for of, ip in found if of == host}
        )
        if self._server in servers:
            begin = servers.index(self._server) + 1
        elif local := [each for each in servers if each.is_local()]:
            first = min(local, key=lambda each: self._hosts.index((each.host, each.port)))
            begin = servers.index(first)
        else:
            begin = random.randrange(len(servers) or 1)
        servers = servers[begin:] + servers[:begin]
        now = loop.time()
        self._skip_until = {each: until for each, until in self._skip_until.items() if until > now}
        return [each for each in servers if each not in self._skip_until] or servers

    def _avoid_server_on_timeout(self, error: BaseException) -> None:
        """Skip the current server for `SERVER_BACKOFF_S` seconds if `error` is a timeout, because
        every attempt to reach an unresponsive server is slow.
        """
        if isinstance(error, TimeoutError) and self._server is not None:
            self._skip_until[self._server] = asyncio.get_running_loop().time() + SERVER_BACKOFF_S

    def _unreachable_error(self, causes: list[str]) -> CoordinatorError:
        """Describe a failure, given its cause at each server that was tried."""
        names = [self._resolver.problem(host) for host, _ in self._hosts]
        text = "; ".join(sorted({*causes, *names} - {""}))
        if not causes:
            return CoordinatorError(f"ZooKeeper has no known address: {text}")
        over_tls = " over TLS" if self._settings.tls is not None else ""
        return CoordinatorError(
            f"ZooKeeper is not responding at {self._settings.hosts}{over_tls} ({text}): check "
            "cluster.zookeeper.hosts, and that a majority of the servers are running"
        )

    def _access_error(self) -> CoordinatorError:
        return CoordinatorError(
            f"ZooKeeper denied access to {self._path}: check that cluster.zookeeper.user "
            "and password are the same on all nodes"
        )

    def _create_error(self) -> CoordinatorError:
        return CoordinatorError(
            f"ZooKeeper forbids creating {self._path}: the ACL of {self._parent_path}, or of the "
            "root if that does not exist, must allow it. See docs/RECOVERY.md"
        )

    # Access control.

    async def _create_znode(self, session: Session, data: bytes) -> None:
        """Create the register's znode, and its parent if this is the first cluster."""
        client, acl = session.client, self._settings.acl
        with suppress(NoNodeError):
            await session.wait_for(client.create_async(self._path, data, acl))
            return
        with suppress(NodeExistsError):
            await session.wait_for(client.create_async(self._parent_path, b"", self._parent_acl()))
        await session.wait_for(client.create_async(self._path, data, acl))

    def _parent_acl(self) -> list[ACL]:
        return [_SHARED_ACL, *self._settings.acl] if self._settings.login else OPEN_ACL_UNSAFE

    async def _restrict_acl_if_needed(self) -> None:
        """Restrict access to the register's znode to the configured user, if this node has just
        written the znode.

        The znode stays world-writable until a node with credentials becomes the controller, so
        credentials can be rolled out one node at a time.
        """
        if not self._must_restrict_acl:
            return
        try:
            await self._request(self._restrict_acl)
        except CoordinatorError:
            return  # Retried after the next successful request.
        except _ZNODE_ERRORS as error:
            logger.warning(
                "cluster.zookeeper.user cannot protect %s in ZooKeeper: %s",
                self._path,
                type(error).__name__,
            )
        self._must_restrict_acl = False

    async def _restrict_acl(self, session: Session) -> None:
        client, acl = session.client, self._settings.acl
        found, _ = await session.wait_for(client.get_acls_async(self._path))
        if any(each.id.scheme == "world" and each.perms != Permissions.READ for each in found):
            await session.wait_for(client.set_acls_async(self._path, acl))
        with suppress(NodeExistsError):
            await session.wait_for(
                client.create_async(f"{self._path}/{GUARD_ZNODE_NAME}", b"", acl)
            )
        found, _ = await session.wait_for(client.get_acls_async(self._parent_path))
        if found == acl:
            # Early releases made the parent private, which locked out the clusters of other users.
            await session.wait_for(client.set_acls_async(self._parent_path, self._parent_acl()))
