"""The observable state of the real node after a step, and its comparison with the model."""

from collections import Counter
from dataclasses import dataclass, field

from tests.model.queue import DEAD_LETTERING, DELAYED, SCHEDULED, STATES, WAITING, group_name
from tests.model.rules import LINK_ID_HEADER

BLOCKED = "blocked"
# The metric name for each queue column of ctl and the API.
METRICS = {
    "messages": "messages",
    "messages_ready": "messages_ready",
    "messages_unacknowledged": "messages_unacked",
    "messages_blocked": "messages_blocked",
    "messages_delayed": "messages_delayed",
    "messages_scheduled": "messages_scheduled",
    "message_bytes_scheduled": "messages_scheduled_bytes",
    "messages_dead_lettering": "messages_dead_lettering",
    "message_bytes": "messages_ready_bytes",
    "message_bytes_unacknowledged": "messages_unacked_bytes",
    "message_bytes_blocked": "messages_blocked_bytes",
    "message_bytes_delayed": "messages_delayed_bytes",
    "message_bytes_dead_lettering": "messages_dead_lettering_bytes",
}
COLUMNS = [*METRICS, "consumers"]


@dataclass
class Shown:
    """A message as seen in a delivery or in command output. `returns` is None if not reported."""

    body: str
    death: tuple[str, str] | None
    redelivered: bool
    returns: int | None
    tag: int = 0
    consumer: str = ""
    link_id: bytes = b""
    offset: int | None = None  # only set for a stream message
    attempts: int | None = None  # of the last death; only set in command output

    @classmethod
    def of_row(cls, row):
        """Convert a row of `ctl peek` or `ctl get`."""
        headers = row["properties"].get("headers") or {}
        assert LINK_ID_HEADER not in headers, f"an operator sees the link id of {row['payload']}"
        attempts = headers.get("x-death", [{}])[0].get("attempts")
        marks = row["redelivered"], row["delivery_count"]
        return cls(row["payload"], _last_death(headers), *marks, attempts=attempts)

    @classmethod
    def of_delivery(cls, message):
        """Convert a basic.deliver or basic.get-ok."""
        headers, consumer = message.headers, getattr(message.method, "consumer_tag", "")
        marks = message.redelivered, headers.get("x-delivery-count")
        link_id = bytes(headers.get(LINK_ID_HEADER, b""))
        assert consumer or not link_id, f"basic.get shows the link id of {message.body}"
        delivery = message.tag, consumer, link_id, headers.get("x-stream-offset")
        return cls(message.body.decode(), _last_death(headers), *marks, *delivery)

    def identity(self):
        """Return the value that `Content.identity` has for this message."""
        return self.body, self.death

    def is_of(self, message):
        """Return whether this is the node's version of the given model message or dead letter."""
        return message is not None and self.identity() == message.content.identity()

    def check(self, message, rules):
        """Assert that this is `message`, with the right redelivered flag and delivery count."""
        assert self.is_of(message), f"got {self}, not {message}"
        message.redelivered |= self.redelivered and message.may_be_marked
        assert self.redelivered == message.redelivered, f"{self} has the wrong redelivered flag"
        if rules.counts_returns or self.returns is not None:
            assert (self.returns or 0) == message.returns, f"{self} was requeued {message.returns}x"


def _last_death(headers):
    deaths = headers.get("x-death")
    return (deaths[0]["queue"], deaths[0]["reason"]) if deaths else None


@dataclass
class View:
    """The events of one step and the state after it. The model removes each event that it
    explains."""

    deliveries: list = field(default_factory=list)  # pairs of a channel and a message
    replies: list = field(default_factory=list)  # pairs of a channel and a reply to a burst
    cancels: list[str] = field(default_factory=list)
    deaths: list[Shown] = field(default_factory=list)
    open_tags: dict = field(default_factory=dict)  # of unacknowledged messages, by channel
    rows: dict = field(default_factory=dict)  # the rows of `ctl list_queues`, by queue name
    messages: dict = field(default_factory=dict)  # the output of `ctl peek`, by queue and state
    groups: dict = field(default_factory=dict)  # the output of `ctl list_blocked_groups`, by queue

    def look(self, node):
        """List the queues, and the messages in each state."""
        listed = node.ctl("list_queues", columns=["name", "messages_paged_out", *COLUMNS])
        self.rows = {row.pop("name"): row for row in listed}
        for name, row in self.rows.items():
            for state in (*STATES, BLOCKED):
                count = row["messages_ready" if state == WAITING else f"messages_{state}"]
                which = {} if state == WAITING else {"state": state}
                rows = node.ctl("peek", name=name, count=1000, **which) if count else []
                self.messages[name, state] = [Shown.of_row(each) for each in rows]
            groups = node.ctl("list_blocked_groups", name=name) if row["messages_blocked"] else []
            self.groups[name] = {each["group"]: each["messages_blocked"] for each in groups}

    # Queries that the model uses.

    def next_delivery(self, channel):
        """Return the first unexplained delivery on a channel, or None."""
        return next((shown for each, shown in self.deliveries if each is channel), None)

    def holds_back(self, letter):
        """Return whether a dead letter is still waiting in its source queue."""
        return self.find(letter.source, DEAD_LETTERING, letter.message) is not None

    def has(self, queue, letter):
        """Return whether a dead letter is in `queue` or among the unexplained deliveries."""
        shown = [each for state in STATES for each in self.messages.get((queue.name, state), [])]
        return any(each.is_of(letter) for each in shown) or self.delivers(letter)

    def shows_death(self, letter):
        """Return whether a dead letter is among those that the model has not explained yet."""
        return any(shown.is_of(letter) for shown in self.deaths)

    def delivers(self, message):
        """Return whether a message or dead letter is among the unexplained deliveries."""
        return any(shown.is_of(message) for _, shown in self.deliveries)

    def find(self, queue, state, message):
        """Return the node's version of a model message in this state, or None."""
        shown = self.messages.get((queue.name, state), [])
        return next((each for each in shown if each.is_of(message)), None)

    def blocked(self, queue):
        """Return the model's waiting messages that the node reports as blocked."""
        return [message for message in queue.having(WAITING) if self.find(queue, BLOCKED, message)]

    # The comparison.

    def check_messages(self, queue):
        """Check that each message is in the state that the model expects, and in no other."""
        for state in STATES:
            wanted = [message.content.identity() for message in queue.having(state)]
            found = [shown.identity() for shown in self.messages[queue.name, state]]
            is_same = found == wanted if state == WAITING else Counter(found) == Counter(wanted)
            assert is_same, f"{queue.name} has {found} {state}, not {wanted}"
        for state in (WAITING, DELAYED, SCHEDULED):
            for message in queue.having(state):
                self.find(queue, state, message).check(message, queue.rules)

    def check_blocked(self, queue):
        """Check that the node reports the right messages as blocked, and counts them by group.

        A queue marks messages as blocked only while it searches for one to deliver, so the report
        must be complete only if a consumer has capacity. Otherwise, a group may await its turn.
        """
        blocked, waiting = self.blocked(queue), queue.having(WAITING)
        assert len(blocked) == len(self.messages[queue.name, BLOCKED]), "a blocked one is not ready"
        unblocked = queue.unblocked(message.content for message in waiting)
        stuck = [message for message, may_go in zip(waiting, unblocked, strict=True) if not may_go]
        if queue.takers():
            assert blocked == stuck, f"{queue.name} shows {blocked} as blocked, not {stuck}"
        elif not self.rows[queue.name]["messages_paged_out"]:
            if queue.rules.takes_turns:
                stuck = waiting
            assert set(blocked) <= set(stuck), f"{queue.name} blocks {blocked}, not {stuck}"
        assert not any(map(queue.has_expired, blocked)), f"{queue.name} keeps an expired message"
        groups = Counter(group_name(message.content) for message in blocked)
        assert self.groups[queue.name] == groups, f"the groups are {self.groups[queue.name]}"

    def check_figures(self, queue, api=None, metrics=None):
        """Check that the model, ctl, the HTTP API and the metrics report the same counters."""
        by_state = {state: queue.having(state) for state in STATES}
        by_state[BLOCKED] = self.blocked(queue)
        expected = {"consumers": len(queue.consumers)}
        expected["messages"] = len(queue.messages)
        for state, messages in by_state.items():
            count, size = f"messages_{state}", f"message_bytes_{state}"
            if state == WAITING:
                count, size = "messages_ready", "message_bytes"
            expected[count] = len(messages)
            expected[size] = sum(len(message.content.body) for message in messages)
        sources = {"ctl": {key: self.rows[queue.name].get(key) for key in COLUMNS}}
        if api is not None:
            sources["API"] = {key: api.get(key) for key in COLUMNS}
            sources["metrics"] = {column: metrics.get(name) for column, name in METRICS.items()}
        for source, figures in sources.items():
            for column, figure in figures.items():
                wrong = f"{source}: {column} of {queue.name} is {figure}, not {expected[column]}"
                assert figure == expected[column], wrong
