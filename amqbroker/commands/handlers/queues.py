"""Control commands for listing objects and for managing queues, connections and messages.

They are named after their `rabbitmqctl` counterparts, where those exist. A command responds once
its change is durable. The logic is in management/.
"""

from base64 import b64decode
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Annotated, Final, final

import anyio

from amqbroker.commands.audit import Subject
from amqbroker.commands.body_memory import (
    SHOWN_BODY_BYTES_MAX,
    TOO_LARGE,
    BodyMemory,
    Claim,
    row_bytes,
    too_large_error,
)
from amqbroker.commands.body_output import WHOLE_BODY
from amqbroker.commands.cleanup import (
    wait_for_cleanup,
    wait_for_deletion,
    wait_for_requeues,
    wait_for_stored_messages,
)
from amqbroker.commands.confirms import NACK_ERROR_TEXT, wait_for_confirms
from amqbroker.commands.handlers.lists import add_list_command
from amqbroker.commands.handlers.queue_values import add_queue_values_command
from amqbroker.commands.registry import FAILED, SHARED_LIMIT, Commands, On, Result, Rows
from amqbroker.commands.searching import parse_selection, run_search
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.encoding import queue_key
from amqbroker.core.topology.deletion_jobs import DestinationDeletion, pace_queue_deletion
from amqbroker.management import actions
from amqbroker.management.errors import BAD_ARGUMENT, REFUSED, ManagementError
from amqbroker.management.listings.connections import CHANNELS, CONNECTIONS
from amqbroker.management.listings.consumers import CONSUMERS
from amqbroker.management.listings.exchanges import BINDINGS, EXCHANGES
from amqbroker.management.listings.queues import QUEUES
from amqbroker.management.lookup import find_vhost
from amqbroker.management.queue_settings import change_queue, pause_queue
from amqbroker.management.search.collectors import Excerpts
from amqbroker.management.search.walk import Search
from amqbroker.management.session import Session
from amqbroker.management.streams import find_stream
from amqbroker.message import Message
from amqbroker.queue_options import QUORUM
from amqbroker.queues import states
from amqbroker.queues.state_names import BLOCKED, READY, STATES
from amqbroker.queues.waiting.public import retry_now
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import TimeSlices, drained

# The maximum number of messages that one request may ask for.
MESSAGES_MAX: Final = 10_000
# The timeout for reading paged-out messages.
DISK_TIMEOUT_S: Final = 20.0
# The time for which a queue's leader waits to learn of a change that the controller has made.
CHANGE_TIMEOUT_S: Final = 20.0
# A peek into a stream ends early once it has read bodies of this total size.
STREAM_PEEK_BYTES_MAX: Final = 64 * 1024 * 1024
_READY_MESSAGES: Final = parse_selection({"state": [READY]})

# A message, whether it is marked as redelivered, its delivery count, and its body's full size.
type ShownMessage = tuple[Message, bool, int, int]


@final
class QueueCommands:
    """The commands for lists, queues, connections and messages."""

    def __init__(self, runner: Runner, commands: Commands, memory: BodyMemory) -> None:
        self._runner = runner
        self._commands = commands
        self._memory = memory
        add_list_command(commands, runner, On.ALL_NODES, QUEUES)
        add_queue_values_command(commands, runner)
        add_list_command(commands, runner, On.NAMED_NODE, EXCHANGES)
        add_list_command(commands, runner, On.NAMED_NODE, BINDINGS)
        add_list_command(commands, runner, On.ALL_NODES, CONNECTIONS)
        add_list_command(commands, runner, On.ALL_NODES, CHANNELS)
        add_list_command(commands, runner, On.ALL_NODES, CONSUMERS)
        commands.add(On.LEADER, self.purge_queue)
        commands.add(On.LEADER, self.retry_now)
        commands.add(On.CONTROLLER, self.pause_queue, subject=Subject.QUEUE)
        commands.add(On.CONTROLLER, self.resume_queue, subject=Subject.QUEUE)
        commands.add(On.CONTROLLER, self.change_queue, subject=Subject.QUEUE)
        commands.add(On.LEADER, self.await_stored_messages)
        commands.add(On.LEADER, self.delete_queue)
        commands.add(On.ALL_NODES, self.close_connection)
        commands.add(On.ALL_NODES, self.close_all_connections)
        commands.add(On.ALL_NODES, self.trace_on)
        commands.add(On.ALL_NODES, self.trace_off)
        commands.add(On.NAMED_NODE, self.publish)
        commands.add(On.LEADER, self.get)
        commands.add(On.LEADER, self.peek)

    # Queues and connections.

    async def purge_queue(self, vhost: str, name: str) -> Result:
        """Drop a queue's ready, blocked and delayed messages and its waiting dead letters."""
        await wait_for_requeues(self._runner)
        count = self._runner.administer(lambda broker: actions.purge_queue(broker, vhost, name))
        await wait_for_cleanup(self._runner)
        return {"messages": count}

    async def retry_now(self, vhost: str, name: str) -> Result:
        """Make the delayed messages of a queue ready."""

        def retry(broker: Broker) -> int:
            return retry_now(actions.find_queue(broker, vhost, name))

        return {"messages": self._runner.administer(retry)}

    async def pause_queue(self, vhost: str, name: str) -> Result:
        """Pause delivery from a queue."""
        return await self._set_paused(vhost, name, is_paused=True)

    async def resume_queue(self, vhost: str, name: str) -> Result:
        """Resume delivery from a paused queue."""
        return await self._set_paused(vhost, name, is_paused=False)

    async def _set_paused(self, vhost: str, name: str, *, is_paused: bool) -> Result:
        def pause(broker: Broker) -> int:
            return pause_queue(broker, vhost, name, is_paused)

        await self._runner.wait_durable(self._runner.administer(pause))
        return {}

    async def change_queue(
        self, vhost: str, name: str, arguments: Mapping[str, object], user: str = ""
    ) -> Result:
        """Change the arguments of a queue."""

        def change(broker: Broker) -> int:
            return change_queue(
                broker,
                vhost,
                name,
                dict(arguments),
                user,
            )

        await self._runner.wait_durable(await self._runner.administer_across_turns(change))
        if arguments.get("x-queue-type") == QUORUM:
            try:
                await self._commands.run("await_stored_messages", {"vhost": vhost, "name": name})
            except ManagementError as error:
                # A leader that runs 0.11 lacks the command. No other refusal is final.
                if error.code != REFUSED or error.retryable:
                    text = f"queue '{name}' is changed, but may not have stored its messages"
                    raise ManagementError(FAILED, f"{text}: {error.text}") from None
        return {}

    async def await_stored_messages(self, vhost: str, name: str) -> Result:
        """Wait until a queue that has become a quorum queue has stored its transient messages."""
        queue = actions.find_queue(self._runner.node.broker, vhost, name)
        # The leader may apply the change later than the controller.
        broker = self._runner.node.broker
        deadline = broker.now + CHANGE_TIMEOUT_S
        while not queue.line.stores_transient and broker.now < deadline:
            await self._runner.wait_turn()
        if not queue.line.stores_transient:
            raise ManagementError(FAILED, "its leader does not regard it as a quorum queue")
        actions.check_is_leader(queue)
        await wait_for_stored_messages(self._runner)
        return {}

    async def delete_queue(
        self, vhost: str, name: str, if_empty: bool = False, if_unused: bool = False
    ) -> Result:
        """Delete a queue."""

        def delete(broker: Broker) -> DestinationDeletion | tuple[int, int]:
            queue = actions.find_deletable_queue(broker, vhost, name, if_empty, if_unused)
            job = pace_queue_deletion(broker, broker.vhosts[vhost], queue, if_empty=if_empty)
            return job or actions.delete_queue(broker, vhost, name, if_empty, if_unused)

        await wait_for_requeues(self._runner)
        outcome = self._runner.administer(delete)
        if isinstance(outcome, DestinationDeletion):
            await wait_for_deletion(self._runner, queue_key(vhost, name), outcome.exists)
            return {"messages": outcome.message_count}
        messages, position = outcome
        await self._runner.wait_durable(position)
        return {"messages": messages}

    async def close_connection(self, connection: str, reason: str) -> Result:
        """Close one connection."""
        self._runner.administer(lambda broker: actions.close_connection(broker, connection, reason))
        return {}

    async def close_all_connections(
        self, reason: str, vhost: str = "", user: str = "", limit: Annotated[int, SHARED_LIMIT] = 0
    ) -> Result:
        """Close the connections that match `vhost` and `user`."""
        closed = self._runner.administer(
            lambda broker: actions.close_connections(broker, reason, vhost, user, limit)
        )
        await wait_for_cleanup(self._runner)
        return {"connections": closed}

    async def trace_on(self, vhost: str) -> Result:
        """Start copying the messages of a virtual host to its trace exchange."""
        self._runner.administer(lambda broker: find_vhost(broker, vhost).trace(True))
        return {}

    async def trace_off(self, vhost: str) -> Result:
        """Stop copying the messages of a virtual host to its trace exchange."""
        self._runner.administer(lambda broker: find_vhost(broker, vhost).trace(False))
        return {}

    # Messages.

    async def publish(
        self,
        *,
        vhost: str,
        exchange: str,
        routing_key: str,
        properties: Mapping[str, object] = {},
        body_base64: str,
        confirm: bool = False,
    ) -> Result:
        """Publish one message. With `confirm`, wait for the publisher confirm before responding."""
        try:
            body = b64decode(body_base64, validate=True)
        except ValueError:
            raise ManagementError(BAD_ARGUMENT, "body_base64 is not valid base64") from None
        message = actions.make_message(
            exchange,
            routing_key,
            dict(properties),
            body,
        )

        session = self._runner.administer(lambda broker: Session(broker, find_vhost(broker, vhost)))
        try:
            routed = self._runner.administer(lambda _: session.publish(message))
            duplicates = session.duplicate_counts()
            while session.is_publishing():
                await self._runner.wait_turn()
            session.finish_publish()
            if confirm and await wait_for_confirms(self._runner, session) == 0:
                raise ManagementError(REFUSED, session.down_queue_text() or NACK_ERROR_TEXT)
        finally:
            self._runner.administer(lambda _: session.close(ack=True))
        return {"routed": routed, "confirmed": routed and confirm, **duplicates}

    async def get(
        self,
        *,
        vhost: str,
        name: str,
        count: int = 1,
        ack: bool,
        reject: bool = False,
        body_bytes_max: int = WHOLE_BODY,
        base64: bool = False,
    ) -> Rows:
        """Remove messages and return them. Without `ack`, only show those that it would remove."""
        if not ack:
            return await self.peek(vhost, name, count, body_bytes_max, base64=base64)
        checked_count(count)
        rows = MessageRows(body_bytes_max, base64)
        queue = find_vhost(self._runner.node.broker, vhost).queues.get(name)
        if queue is not None and queue.stream is None:
            # Unlike a peek, this holds the whole bodies until they are settled. Those that remain
            # in a queue also keep the allocator from reusing a row's memory for its JSON.
            copies = 2 if reject else 1
            rows.claim = await self._memory.claim(
                queue,
                _READY_MESSAGES,
                count,
                min(queue.ready_bytes(), body_bytes_max) if count == 1 else queue.ready_bytes(),
                partial(rows.size_of, held_copies=copies),
            )
        session = self._runner.administer(lambda broker: Session(broker, find_vhost(broker, vhost)))
        is_complete = False
        try:
            await self._fetch(session, name, count)
            taken = [
                (entry.message, entry.redelivered, entry.deliveries, len(entry.message.body))
                for entry in session.fetched_entries()
            ]
            is_complete = True
        finally:
            self._runner.administer(lambda _broker: session.close(ack=is_complete, reject=reject))
        return rows.of(taken)

    async def _fetch(self, session: Session, name: str, count: int) -> None:
        """Fetch up to `count` messages, over several turns if they are many or paged out."""
        deadline = self._runner.now + DISK_TIMEOUT_S
        steps = TimeSlices(session.fetch(name, count))

        def take_slice(_broker: Broker) -> None:
            for _ in steps.take():
                if session.is_waiting_for_page_in():
                    return

        while True:
            self._runner.administer(take_slice)
            if steps.is_done:
                return
            with _disk_timeout(deadline - self._runner.now):
                await self._runner.wait_turn()
                while session.is_waiting_for_page_in():
                    await self._runner.wait_turn()

    async def peek(
        self,
        vhost: str,
        name: str,
        count: int = 1,
        body_bytes_max: int = WHOLE_BODY,
        state: str = "",
        offset: int | None = None,
        where: Mapping[str, object] = {},
        base64: bool = False,
    ) -> Rows:
        """Return a queue's first messages without removing them.

        `state` selects the messages in one state. By default, ready and blocked messages are
        returned. In a stream, all messages are ready, and `offset` selects the first one to return.
        `where` is a filter, as for a move.
        """
        if state and state not in STATES:
            text = f"state must be one of {', '.join(STATES)}, not '{state}'"
            raise ManagementError(BAD_ARGUMENT, text)
        broker = self._runner.node.broker
        if offset is not None and where:
            raise ManagementError(BAD_ARGUMENT, "give either an offset or a filter, not both")
        queue, rows = actions.find_queue(broker, vhost, name), MessageRows(body_bytes_max, base64)
        if offset is not None or (queue.type.has_offsets and not where):
            found = await self._peek_stream(vhost, name, offset or 0, checked_count(count))
            if any(rows.is_too_large(each[0]) for each in found):
                raise too_large_error(name)
            return rows.of(found if state in ("", READY) else [])
        if "state" in where and state:
            raise ManagementError(BAD_ARGUMENT, "give the state either in the filter or beside it")
        selection = parse_selection({"state": state or [READY, BLOCKED], **where})
        first = Excerpts(checked_count(count), body_bytes_max, self._memory.unmeasured_bytes())
        await run_search(self._runner, search := Search(broker, queue, selection, first))
        if first.is_over_size():
            first.matches.clear()
            rows.claim = await self._memory.claim(queue, selection, count, states.ALL, rows.size_of)
            first = Excerpts(count, body_bytes_max)
            await run_search(self._runner, search := Search(broker, queue, selection, first))
        # A peek promises only some matches, so the filter's doubts matter only if it finds none.
        is_doubt = search.problems == selection.doubts
        if search.problems and not (first.matches and is_doubt):
            raise ManagementError(REFUSED if is_doubt else FAILED, "; ".join(search.problems))
        sizes, matches = first.body_sizes, drained(first.matches)
        return rows.of(
            [(m.message, m.redelivered, m.deliveries, sizes[m.position]) for m in matches]
        )

    async def _peek_stream(
        self, vhost: str, name: str, offset: int, count: int
    ) -> list[ShownMessage]:
        if offset < 0:
            raise ManagementError(BAD_ARGUMENT, f"the offset must be 0 or more, not {offset}")
        broker = self._runner.node.broker
        stream = find_stream(broker, vhost, name)
        results: list[list[Message]] = []
        self._runner.administer(
            lambda _: stream.peek(offset, count, STREAM_PEEK_BYTES_MAX, results.append)
        )
        with _disk_timeout(DISK_TIMEOUT_S):
            while not results:
                await self._runner.wait_turn()
        # Raise an error if a deletion or a leader change has truncated the result.
        find_stream(broker, vhost, name)
        return [(message, False, 0, len(message.body)) for message in results[0]]


@contextmanager
def _disk_timeout(seconds: float) -> Iterator[None]:
    """Raise ManagementError if the block takes longer than this."""
    try:
        with anyio.fail_after(seconds):
            yield
    except TimeoutError:
        raise ManagementError(FAILED, "timed out reading the messages from disk") from None


def checked_count(count: int) -> int:
    """Return `count` unchanged, or raise ManagementError if it is out of range."""
    if not 1 <= count <= MESSAGES_MAX:
        raise ManagementError(BAD_ARGUMENT, f"count must be a number from 1 to {MESSAGES_MAX:,}")
    return count


@final
class MessageRows:
    """Converts one request's messages to rows, and holds its claim until the last one."""

    def __init__(self, body_bytes_max: int, base64: bool) -> None:
        if body_bytes_max < 0:
            raise ManagementError(BAD_ARGUMENT, "a body cannot be truncated to a negative length")
        self._limit = body_bytes_max
        self._base64 = base64
        self.claim: Claim | None = None

    def is_too_large(self, message: Message) -> bool:
        return min(len(message.body), self._limit) > SHOWN_BODY_BYTES_MAX

    def size_of(self, message: Message, held_copies: int = 0) -> int:
        """Return the memory that a message needs in a response, in bytes, or TOO_LARGE."""
        if self.is_too_large(message):
            return TOO_LARGE
        size = row_bytes(self.row((message, False, 0, len(message.body))))
        return held_copies * size + len(message.body) if held_copies else size

    def of(self, messages: list[ShownMessage]) -> Rows:
        """Empty `messages` as the rows are taken, so that each body is freed once it is text."""
        return Rows(list(actions.MESSAGE_COLUMNS), (self.row(each) for each in drained(messages)))

    def row(self, shown: ShownMessage) -> list[object]:
        message, redelivered, deliveries, size = shown
        return actions.message_row(
            message, redelivered, deliveries, self._limit, size, base64=self._base64
        )
