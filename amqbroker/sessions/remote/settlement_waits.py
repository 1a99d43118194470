"""Delays tx.commit-ok and close-ok until other nodes have applied the settlements of unique jobs.

A queue whose ids last until finished drops a job while its original is unacknowledged. A client
that has one of these replies may publish the job again through any node. If that publish overtook
the forwarded settlement, it would be confirmed and dropped, and the job would not run again.

The barrier is an empty commit check (cluster/clients/commit_checks.py). It follows the settlements,
also when they are resent after a failure, and only a serving leader accepts it.

A commit waits for as long as the queue can have a leader. A close takes effect at once, and only
its reply waits, for a limited time.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from amqbroker.core.cluster_api import CommitPart, Committer
from amqbroker.queues.replication.placement import REMOTE_LEADER
from amqbroker.sessions.transactions.buffer import ACCEPTED
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.client import Client

# The longest delay of a close-ok. Client libraries commonly wait 10 s or more for that reply.
CLOSE_WAIT_S: Final = 5.0


class LeaderWait(Committer):
    """A reply that waits until the leaders of some queues have applied a client's settlements."""

    def __init__(self, client: Client, number: int, queue_ids: list[int]) -> None:
        super().__init__(client.id, number)
        self.client = client
        self._queue_ids = queue_ids

    def ask_leaders(self) -> bool:
        """Ask the leaders on other nodes. Return False if there is nothing to wait for."""
        broker = self.client.broker
        cluster = broker.cluster
        assert cluster is not None
        parts: list[CommitPart] = []
        for queue_id in self._queue_ids:
            queue = broker.queues_by_id.get(queue_id)
            if queue is not None and queue.role == REMOTE_LEADER and cluster.can_have_leader(queue):
                parts.append(CommitPart(queue))
        if parts:
            cluster.check_commit(self, parts)
        return bool(parts)

    def on_verdict(self, verdict: int) -> None:
        """End the wait, or ask again if a leader has changed or was unreachable."""
        if verdict == ACCEPTED or self.has_given_up() or not self.ask_leaders():
            self.finish()

    def finish(self) -> None:
        """Send the reply, if it is still due."""
        raise NotImplementedError


@final
class CloseWait(LeaderWait):
    """The reply to a channel.close, or to a connection.close if the channel number is 0."""

    def __init__(self, client: Client, number: int, queue_ids: list[int]) -> None:
        super().__init__(client, number, queue_ids)
        self._deadline = client.broker.now + CLOSE_WAIT_S

    def has_given_up(self) -> bool:
        return self.client.is_done() or self.client.broker.now >= self._deadline

    def finish(self) -> None:
        jobs = self.client.settled_jobs
        assert jobs is not None
        jobs.end_wait(self)


@final
class SettledJobs:
    """The queues of unique jobs for which a client's settlements may still be on their way."""

    def __init__(self) -> None:
        # The queue ids, by channel number.
        self._queue_ids: dict[int, dict[int, None]] = {}
        self._close_waits: dict[int, CloseWait] = {}
        # The number of connection.close methods that await their reply.
        self._unanswered_closes = 0

    def record(self, client: Client, number: int, queue: Queue) -> None:
        """Note that a channel has settled a delivery from a queue with a remote leader."""
        ids = self._queue_ids.get(number)
        existing = client.broker.queues_by_id
        if ids is None or len(ids) > 2 * len(existing):
            ids = {each: None for each in ids or {} if each in existing}
            self._queue_ids[number] = ids
        ids[int(queue.id)] = None

    def queue_ids(self, number: int) -> list[int]:
        """Return the ids of the queues that have been recorded for a channel."""
        return list(self._queue_ids.get(number, {}))

    def forget(self, number: int) -> None:
        """Note that the leaders have applied all settlements of a channel."""
        self._queue_ids.pop(number, None)

    def delay_channel_close(self, client: Client, number: int) -> bool:
        """Return True if channel.close-ok has to wait. This object then sends it."""
        return self._start_wait(client, number, list(self._queue_ids.pop(number, {})))

    def delay_connection_close(self, client: Client) -> bool:
        """Return True if connection.close-ok has to wait. This object then sends it."""
        ids = {each: None for ids in self._queue_ids.values() for each in ids}
        self._queue_ids = {}
        self._start_wait(client, 0, list(ids))
        if self._close_waits:
            self._unanswered_closes += 1
        return bool(self._close_waits)

    def _start_wait(self, client: Client, number: int, queue_ids: list[int]) -> bool:
        wait = CloseWait(client, number, queue_ids)
        if not wait.ask_leaders():
            return False
        self._close_waits[number] = wait
        return True

    def on_channel_open(self, number: int) -> None:
        """Send a delayed close-ok now, because the client has reused the channel without it."""
        wait = self._close_waits.get(number)
        if wait is not None:
            self.end_wait(wait)

    def end_wait(self, wait: CloseWait) -> None:
        """Send the reply of a wait. The connection's close-ok follows those of its channels."""
        client, number = wait.client, wait.channel_number
        if self._close_waits.get(number) is not wait:
            return
        del self._close_waits[number]
        if client.is_done() or (client.is_closing() and self._unanswered_closes == 0):
            return
        if number != 0:
            client.send(number, m.ChannelCloseOk())
        while self._unanswered_closes > 0 and not self._close_waits:
            self._unanswered_closes -= 1
            client.send_close_ok()
