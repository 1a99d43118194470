"""Opens a ZooKeeper session on whichever server answers first.

A busy JVM can take seconds for a TLS handshake, but a frozen one must not delay a failover. The
caller therefore soon moves on to the next server, while the earlier attempts continue.
"""

import asyncio
from typing import final

from amqbroker.server.cluster.zookeeper_servers import ContextSource, Server
from amqbroker.server.cluster.zookeeper_session import HANDSHAKE_TIMEOUT_S, Session


@final
class SessionAttempts:
    """The unfinished attempts, and the results that have not been collected."""

    def __init__(self, tls: ContextSource, login: str) -> None:
        self._tls = tls
        self._login = login
        self._pending: dict[Session, tuple[Server, asyncio.Task[None]]] = {}
        self._opened: list[tuple[Server, Session]] = []
        self._errors: dict[Session, Exception] = {}
        self._has_result = asyncio.Event()

    async def connect(self, server: Server, wait_s: float) -> tuple[Server, Session]:
        """Try `server`, and return the first session of any attempt, with its server.

        Raises the error of `server`, or TimeoutError if its attempt outlasts `wait_s`.
        """
        self._errors.clear()
        if not self._opened:
            session = self._start(server)
            async with asyncio.timeout(wait_s):
                while not self._opened:
                    if session in self._errors:
                        raise self._errors.pop(session)
                    self._has_result.clear()
                    await self._has_result.wait()
        first = self._opened.pop(0)
        self.abort()
        return first

    def abort(self) -> None:
        """End all attempts, and the sessions that have not been returned."""
        self._errors.clear()
        while self._pending:
            session, (_, task) = self._pending.popitem()
            task.cancel()
            session.abort()
        while self._opened:
            self._opened.pop()[1].abort()

    def _start(self, server: Server) -> Session:
        # A second handshake would make a busy server slower. After the handshake, however, a new
        # connection may succeed where the first is stuck.
        for session, (each, _) in self._pending.items():
            if each == server and session.is_in_handshake():
                return session
        session = Session(*server, self._tls)
        self._pending[session] = server, asyncio.create_task(self._attempt(server, session))
        return session

    async def _attempt(self, server: Server, session: Session) -> None:
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                await session.connect(self._login)
        except Exception as error:  # `connect` raises it in the waiting task.
            session.abort()
            self._errors[session] = error
        else:
            self._opened.append((server, session))
        del self._pending[session]
        self._has_result.set()
