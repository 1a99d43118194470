"""When the messages of a line came, roughly, so that the age of its oldest message is known.

A message has no time of its own. Instead a line remembers at some moments which index the next
message was to get: what has a smaller one came before. A channel does the same with delivery tags.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

# So many moments are remembered; then every second one is forgotten.
MARKS_MAX: Final = 64


@final
class Arrivals:
    """The times at which messages came to one line or channel, from time to time."""

    __slots__ = ("_indexes", "_of_all", "_times")

    def __init__(self) -> None:
        self._indexes: list[int] = []
        self._times: list[float] = []
        # The marks that reach back to a message in another state than ready. They are apart, so
        # that one old message does not make the marks of the ready ones coarse.
        self._of_all: Arrivals | None = None

    def note_all(self, now: float, oldest_index: i64, first_index: i64, next_index: i64) -> None:
        """Like `note`, for a line whose oldest message in any state has `oldest_index`."""
        if oldest_index >= first_index:
            self._of_all = None
        else:
            if self._of_all is None:
                self._of_all = Arrivals()
                self._of_all._indexes = self._indexes.copy()
                self._of_all._times = self._times.copy()
            self._of_all.note(now, oldest_index, next_index)
        self.note(now, first_index, next_index)

    def note(self, now: float, first_index: i64, next_index: i64) -> None:
        """Now the oldest message has this index, and the next one that comes gets that."""
        gone: i64 = 0
        while gone < len(self._indexes) and self._indexes[gone] <= first_index:
            gone += 1
        del self._indexes[:gone]
        del self._times[:gone]
        if first_index == next_index or (self._indexes and self._indexes[-1] == next_index):
            return
        if self._times and now - self._times[-1] < (now - self._times[0]) / MARKS_MAX:
            # Otherwise new moments would soon push out those of old messages.
            return
        if len(self._indexes) == MARKS_MAX:
            # The first one is that of the oldest messages.
            del self._indexes[1::2]
            del self._times[1::2]
        self._indexes.append(int(next_index))
        self._times.append(now)

    def age(self, now: float, first_index: i64) -> float:
        """The seconds that the message with this index has been there, at least."""
        age = 0.0 if self._of_all is None else self._of_all.age(now, first_index)
        for place, index in enumerate(self._indexes):
            if index > first_index:
                return max(age, now - self._times[place])
        return age
