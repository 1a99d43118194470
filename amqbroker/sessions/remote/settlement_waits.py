"""Delays tx.commit-ok and close-ok until leaders have applied settlements, even after a failover.

A commit waits for all its settlements. A close waits for its channel's unconfirmed publishes, and
for the settlements of unique jobs. A queue whose ids last until finished drops a job while its
original is unacknowledged. A client that has one of these replies may publish the job again through
any node. If that publish overtook the forwarded settlement, it would be confirmed and dropped, and
the job would not run again.

The request is an empty commit check (commit_requests.py). It follows the settlements,
also when they are resent after a failure, and only a serving leader accepts it. A commit waits for
as long as the queue can have a leader, and a close for a limited time (barriers.py).
"""

from typing import TYPE_CHECKING, override

from amqbroker.core.cluster_api import CommitPart, Committer
from amqbroker.sessions.transactions.buffer import ACCEPTED

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel


class SettlementWait(Committer):
    """A reply that waits until the leaders of some queues have applied a client's settlements."""

    def __init__(self, channel: Channel) -> None:
        super().__init__(channel.client.id, int(channel.number))
        self._broker = channel.client.broker
        self._queue_ids = list(channel.in_cluster().awaited_queues or {})

    def ask_leaders(self) -> bool:
        """Ask the leaders on other nodes. Return False if there is nothing to wait for."""
        broker = self._broker
        cluster = broker.cluster
        assert cluster is not None
        parts: list[CommitPart] = []
        for queue_id in self._queue_ids:
            queue = broker.queues_by_id.get(queue_id)
            if queue is not None and not queue.is_served() and cluster.can_have_leader(queue):
                parts.append(CommitPart(queue))
        if parts:
            cluster.check_commit(self, parts)
        return bool(parts)

    @override
    def on_verdict(self, verdict: int) -> None:
        """End the wait, or ask again if a leader has changed or was unreachable."""
        if verdict == ACCEPTED or self.has_given_up() or not self.ask_leaders():
            self.finish()

    def finish(self) -> None:
        """Send the reply, if it is still due."""
        raise NotImplementedError


def await_leader(channel: Channel, queue: Queue) -> None:
    """Make the channel's next commit or close wait for the remote leader of `queue`."""
    state = channel.in_cluster()
    ids, existing = state.awaited_queues, channel.client.broker.queues_by_id
    if ids is None or len(ids) > 2 * len(existing):
        ids = state.awaited_queues = {each: None for each in ids or {} if each in existing}
    ids[int(queue.id)] = None
