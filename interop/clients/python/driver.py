"""The minimal interface that the checks need from a client library.

Each library has a driver that implements it using only the library's public API. All calls block.
An asynchronous library runs its loop in a separate thread, as it would in a real program.
"""

import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final

from interop.clients.python.address import Address

#: Timeout for a reply from the broker, in seconds.
ANSWER_S: Final = 8.0

Properties = Mapping[str, Any]
"""AMQP property names to values; `timestamp` in seconds, `expiration` in milliseconds as text."""


class BrokerError(Exception):
    """The broker closed a channel or connection; `reported_as` is the client's type of error."""

    def __init__(self, code: int, text: str, reported_as: str) -> None:
        super().__init__(f"{code} {text} (reported as {reported_as})")
        self.code = code
        self.text = text
        self.reported_as = reported_as


class NackedError(Exception):
    """The broker rejected a publish with basic.nack."""


@dataclass(slots=True)
class Delivery:
    """A message from basic.deliver or basic.get; `native` is the library's own object."""

    body: bytes
    delivery_tag: int
    redelivered: bool
    exchange: str
    routing_key: str
    properties: dict[str, Any] = field(default_factory=dict)
    message_count: int | None = None
    native: Any = None


@dataclass(slots=True)
class Returned:
    """A returned mandatory message. `body` is None if the library discards it."""

    code: int
    text: str
    routing_key: str
    body: bytes | None = None


@dataclass(slots=True)
class QueueInfo:
    """The broker's reply to queue.declare."""

    name: str
    messages: int
    consumers: int


class Channel(ABC):
    """One channel. A call raises `BrokerError` when the broker has closed it."""

    #: Whether the client can nack several messages in one method.
    nacks_multiple: ClassVar[bool] = True

    def __init__(self) -> None:
        self.inbox: deque[Delivery] = deque()

    @abstractmethod
    def declare_queue(
        self,
        name: str,
        *,
        passive: bool = False,
        durable: bool = False,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: dict[str, Any] | None = None,
    ) -> QueueInfo: ...

    @abstractmethod
    def delete_queue(self, name: str) -> int | None:
        """Delete a queue and return its message count, or None if the library omits it."""

    @abstractmethod
    def purge_queue(self, name: str) -> int | None:
        """Purge a queue and return the purged count, or None if the library omits it."""

    @abstractmethod
    def bind_queue(
        self, queue: str, exchange: str, key: str = "", arguments: dict[str, Any] | None = None
    ) -> None: ...

    @abstractmethod
    def unbind_queue(self, queue: str, exchange: str, key: str = "") -> None: ...

    @abstractmethod
    def declare_exchange(
        self, name: str, kind: str, *, durable: bool = False, auto_delete: bool = False
    ) -> None: ...

    @abstractmethod
    def delete_exchange(self, name: str) -> None: ...

    @abstractmethod
    def bind_exchange(self, destination: str, source: str, key: str = "") -> None: ...

    @abstractmethod
    def publish(
        self,
        exchange: str,
        key: str,
        body: bytes,
        properties: Properties | None = None,
        *,
        mandatory: bool = False,
    ) -> Returned | None:
        """Publish a message and, in confirm mode, wait for the confirm.

        Return the message if the broker returned it in the meantime.
        """

    @abstractmethod
    def get(self, queue: str, *, no_ack: bool = False) -> Delivery | None: ...

    @abstractmethod
    def consume(self, queue: str, *, no_ack: bool = False) -> str:
        """Start a consumer, whose messages arrive in `inbox`, and return its tag."""

    @abstractmethod
    def cancel(self, consumer_tag: str) -> None: ...

    @abstractmethod
    def ack(self, delivery: Delivery, *, multiple: bool = False) -> None: ...

    @abstractmethod
    def ack_tag(self, delivery_tag: int) -> None:
        """Acknowledge a raw delivery tag, which may be invalid."""

    @abstractmethod
    def nack(self, delivery: Delivery, *, requeue: bool, multiple: bool = False) -> None: ...

    @abstractmethod
    def reject(self, delivery: Delivery, *, requeue: bool) -> None: ...

    @abstractmethod
    def qos(self, prefetch_count: int) -> None: ...

    @abstractmethod
    def close(self) -> None: ...

    @abstractmethod
    def poll(self, seconds: float) -> None:
        """Let the library process I/O for up to `seconds`, or until something arrives."""

    def next(self, timeout_s: float = ANSWER_S) -> Delivery | None:
        """Return the next delivery on this channel, or None on timeout."""
        deadline = time.monotonic() + timeout_s
        while not self.inbox:
            left = deadline - time.monotonic()
            if left <= 0:
                return None
            self.poll(min(left, 0.05))
        return self.inbox.popleft()


class Connection(ABC):
    """One connection to the broker."""

    @abstractmethod
    def channel(self, *, confirm: bool = False) -> Channel:
        """Open a channel. With `confirm`, `Channel.publish` waits for the broker's confirm."""

    @abstractmethod
    def idle(self, seconds: float) -> None:
        """Stay idle, doing only what the library needs to keep the connection alive."""

    @abstractmethod
    def is_open(self) -> bool: ...

    @abstractmethod
    def close(self) -> None:
        """Close the connection cleanly and wait for the broker's reply."""

    @abstractmethod
    def abandon(self) -> None:
        """Release the resources of a lost connection. Never raises."""


class Driver(ABC):
    """A client library."""

    #: The exception type that this library raises for each channel-closing reply code.
    error_types: ClassVar[dict[int, str]]
    #: The text in this library's error for a nonexistent virtual host.
    no_vhost_text: ClassVar[str] = "NOT_ALLOWED"
    #: Whether the library reports the reason for a channel close that arrives between calls.
    explains_late: ClassVar[bool] = True

    @abstractmethod
    def connect(self, address: Address, *, heartbeat_s: int = 60) -> Connection: ...
