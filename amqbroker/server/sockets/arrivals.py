"""Decides which accepted sockets begin their handshakes, so that a reconnect storm ends.

Sockets are normally served in order. If clients give up while they wait, that order admits nobody:
the oldest remaining client is always about to give up too, and leaves during its handshake. After
a departure, the newest sockets therefore go first. The oldest still gets one start in each round,
because a client without a timeout never becomes new again.
"""

import socket
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple, final, override

from amqbroker.server.sockets.pacing import Rounds
from amqbroker.server.sockets.tcp_info import has_hung_up

# A TLS handshake takes about a millisecond, for which connected clients wait.
STARTS_PER_ROUND: Final = 4
DEPARTURES_PER_ROUND: Final = 64
# The number of rounds after a departure in which the newest sockets go first.
NEWEST_FIRST_ROUNDS: Final = 16


class Arrival(NamedTuple):
    """An accepted socket, and the function that starts to serve it."""

    socket: socket.socket
    has_tls: bool
    start: Callable[[], None]


@final
class Arrivals(Rounds):
    """The accepted sockets that have not been read yet, oldest first."""

    def __init__(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        super().__init__(call_soon)
        self.waiting: deque[Arrival] = deque()
        self._newest_first_rounds = 0

    def add(self, arrival: Arrival) -> None:
        self.waiting.append(arrival)
        self._schedule()

    def close(self) -> None:
        while self.waiting:
            self.waiting.pop().socket.close()

    @override
    def _run_round(self) -> None:
        waiting, starts, departures = self.waiting, 0, 0
        # Otherwise even a departed client is read, so that the log explains a wrong protocol.
        is_crowded = len(waiting) > STARTS_PER_ROUND
        while waiting and starts < STARTS_PER_ROUND:
            is_oldest_served = starts > 0 or departures >= DEPARTURES_PER_ROUND
            takes_newest = is_oldest_served and self._newest_first_rounds > 0
            arrival = waiting.pop() if takes_newest else waiting.popleft()
            has_departed = is_crowded and has_hung_up(arrival.socket)
            if has_departed and departures < DEPARTURES_PER_ROUND:
                departures += 1
                self._newest_first_rounds = NEWEST_FIRST_ROUNDS
            else:
                starts += 1
            # A TLS handshake needs a reply. Without TLS, a client may have sent its whole session.
            if has_departed and arrival.has_tls:
                arrival.socket.close()
            else:
                arrival.start()
        self._newest_first_rounds -= 1
        if waiting:
            self._schedule()
