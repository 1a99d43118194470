"""Commands for consuming messages without an AMQP connection.

`lease_messages` waits until at least one message is available. Each message comes with a token,
which `settle_messages` uses to acknowledge, reject or requeue it. Messages that are not settled in
time are requeued.
"""

import secrets
from collections.abc import Iterator, Sequence
from typing import Final, final

import anyio

from amqbroker.commands.body_memory import BodyMemory
from amqbroker.commands.body_output import WHOLE_BODY
from amqbroker.commands.handlers.queues import DISK_TIMEOUT_S, MessageRows
from amqbroker.commands.registry import FAILED, Commands, On, Result, Rows
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import Redirect
from amqbroker.core.requesters import Requester
from amqbroker.errors import AmqpError
from amqbroker.management import actions
from amqbroker.management.access.users import find_user
from amqbroker.management.errors import (
    ACCESS_REFUSED,
    BAD_ARGUMENT,
    REFUSED,
    ManagementError,
    check_range,
    leader_changed_error,
    refused_error,
)
from amqbroker.management.lookup import find_vhost
from amqbroker.queues.queue import Queue
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import drained
from amqbroker.sessions.transactions.buffer import ACK, REJECT, REQUEUE
from amqbroker.transfer.leases import Lease, LeasedMessage, Leases

COUNT_MAX: Final = 1000
# The longest `wait_s`. It must be below the timeout for commands forwarded between nodes.
WAIT_S_MAX: Final = 300
LEASE_DURATION_S_MAX: Final = 86_400
NAME_LENGTH_MAX: Final = 64
# The maximum number of `lease_messages` requests that may be waiting on one node.
WAITING_REQUESTS_MAX: Final = 1024
# The maximum number of unsettled leased messages on one node.
LEASED_MESSAGES_MAX: Final = 100_000

OUTCOMES: Final = {"ack": ACK, "requeue": REQUEUE, "reject": REJECT}
# Separates the lease name from the message number in a token.
TOKEN_SEPARATOR: Final = "."


@final
class LeaseCommands:
    """The commands `lease_messages` and `settle_messages`."""

    def __init__(self, runner: Runner, commands: Commands, memory: BodyMemory) -> None:
        self._runner = runner
        self._memory = memory
        self._leases = Leases(runner.node.broker)
        commands.add(On.LEADER, self.lease_messages)
        commands.add(On.LEADER, self.settle_messages)

    async def lease_messages(
        self,
        *,
        vhost: str,
        name: str,
        count: int = 1,
        wait_s: int = 0,
        return_after_s: int,
        body_bytes_max: int = WHOLE_BODY,
        lease: str = "",
        user: str = "",
        expires_at_ms: int = 0,
    ) -> Rows:
        """Lease up to `count` messages, waiting up to `wait_s` for the first one."""
        check_range("count", count, 1, COUNT_MAX)
        check_range("wait_s", wait_s, 0, WAIT_S_MAX)
        check_range("return_after_s", return_after_s, 1, LEASE_DURATION_S_MAX)
        lease = lease or secrets.token_urlsafe(16)
        if TOKEN_SEPARATOR in lease or len(lease) > NAME_LENGTH_MAX or self._leases.exists(lease):
            rule = f"at most {NAME_LENGTH_MAX} characters, without dots"
            raise ManagementError(BAD_ARGUMENT, f"a lease needs an unused name of {rule}")
        self._check_limits(wait_s)
        rows = MessageRows(body_bytes_max, base64=False)
        arrived = anyio.Event()
        broker = self._runner.node.broker
        requester = (
            Requester(broker, find_user(broker, user), expires_at_ms, vhost, name) if user else None
        )
        opened = self._open_lease(vhost, name, lease, count, arrived, requester)
        is_started = False
        try:
            with anyio.move_on_after(wait_s):
                await arrived.wait()
            with anyio.fail_after(DISK_TIMEOUT_S):
                await self._wait_for_disk(opened)
            await self._claim_memory(opened, rows)
            messages = self._runner.administer(lambda _: _start_lease(opened, return_after_s))
            is_started = True
        except TimeoutError:
            raise ManagementError(FAILED, "timed out reading the messages from disk") from None
        finally:
            if not is_started:
                self._runner.administer(lambda _: opened.give_back())
        if not messages and opened.queue.deleted:
            actions.find_queue(broker, vhost, name)
        return _leased_message_rows(lease, messages, rows)

    async def _wait_for_disk(self, lease: Lease) -> None:
        """Wait until the lease has received the messages that are being read from disk."""
        while True:
            if not lease.is_awaiting_disk():
                # A read may have ended after the last turn's deliveries. Delivering its messages
                # may in turn start another read.
                is_reading = self._runner.administer(lambda _: _fill(lease))
                if not is_reading:
                    return
            await self._runner.wait_turn()

    async def _claim_memory(self, lease: Lease, rows: MessageRows) -> None:
        """Raise ManagementError if the messages that a lease has collected do not fit."""
        if lease.bytes > self._memory.unmeasured_bytes():
            self._runner.administer(lambda _: lease.stop_collecting())
            sizes = [rows.size_of(each.message) for each in lease.received_messages]
            rows.claim = await self._memory.claim_sizes(lease.queue, sizes)

    def _check_limits(self, wait_s: int) -> None:
        if wait_s and self._leases.waiting_count >= WAITING_REQUESTS_MAX:
            raise ManagementError(
                REFUSED, f"{WAITING_REQUESTS_MAX:,} requests are already waiting for messages"
            )
        if self._leases.leased_count >= LEASED_MESSAGES_MAX:
            text = f"{LEASED_MESSAGES_MAX:,} leased messages are not settled yet: settle some first"
            raise ManagementError(REFUSED, text)

    def _open_lease(
        self,
        vhost: str,
        name: str,
        lease: str,
        count: int,
        arrived: anyio.Event,
        requester: Requester | None,
    ) -> Lease:
        def begin(broker: Broker) -> Lease:
            queue = actions.find_queue(broker, vhost, name)
            try:
                return self._leases.open(
                    lease, find_vhost(broker, vhost), queue, count, arrived.set, requester
                )
            except Redirect:
                raise leader_changed_error(name) from None
            except AmqpError as error:
                raise refused_error(error) from None

        return self._runner.administer(begin)

    async def settle_messages(
        self, vhost: str, name: str, tokens: Sequence[str], outcome: str
    ) -> Result:
        """Acknowledge, requeue or reject messages by their tokens."""
        if outcome not in OUTCOMES:
            raise ManagementError(BAD_ARGUMENT, f"outcome must be one of {', '.join(OUTCOMES)}")
        if not 1 <= len(tokens) <= COUNT_MAX:
            raise ManagementError(
                BAD_ARGUMENT, f"tokens must be a list of 1 to {COUNT_MAX:,} strings"
            )

        def settle(broker: Broker) -> list[str]:
            queue = actions.find_queue(broker, vhost, name)
            if not queue.is_served():
                # The leases may be on their way to the next leader.
                raise leader_changed_error(name)
            return [
                token for token in tokens if not self._settle_token(queue, token, OUTCOMES[outcome])
            ]

        unknown = self._runner.administer(settle)
        return {"settled": len(tokens) - len(unknown), "unknown": unknown}

    def _settle_token(self, queue: Queue, token: str, outcome: int) -> bool:
        name, dot, digits = token.partition(TOKEN_SEPARATOR)
        if not dot:
            return self._leases.settle(queue, name, 0, outcome)
        if not (digits.isascii() and digits.isdigit() and len(digits) < 9 and int(digits) > 0):
            return False
        return self._leases.settle(queue, name, int(digits), outcome)


def _fill(lease: Lease) -> bool:
    """Deliver messages paged in since the last turn. Return whether the lease must keep waiting."""
    if lease.is_waiting and not lease.received_messages:
        lease.queue.serve()
    return lease.is_awaiting_disk()


def _start_lease(lease: Lease, seconds: int) -> list[LeasedMessage]:
    """Hand out the messages that a lease has collected, unless its user has lost access."""
    refusal = lease.refusal()
    if refusal:
        raise ManagementError(ACCESS_REFUSED, refusal)
    return lease.start_expiry(seconds)


def _leased_message_rows(name: str, messages: list[LeasedMessage], shown: MessageRows) -> Rows:
    def rows() -> Iterator[list[object]]:
        for leased in drained(messages):
            size = len(leased.message.body)
            row = shown.row((leased.message, leased.redelivered, leased.deliveries, size))
            yield [*row, f"{name}{TOKEN_SEPARATOR}{leased.number}"]

    return Rows([*actions.MESSAGE_COLUMNS, "token"], rows())
