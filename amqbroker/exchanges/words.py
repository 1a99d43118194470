"""Numbers for the words that occur in the binding keys of a topic exchange.

Each word of every new routing key is looked up here. A dict would need a new object and a SipHash
per word, so lookups go through an array of slots first. It is indexed by a cheap checksum that is
computed in place. An empty slot proves that the word is unknown, and a slot with a single word
needs only a comparison. The dict resolves collisions, so they cannot make a lookup slow.
"""

from typing import Final, final

from mypy_extensions import i64

# The number of every word that occurs in no binding key.
UNKNOWN: Final = 0
SLOT_COUNT: Final = 512


@final
class _Word:
    """A word that occurs `uses` times in binding keys."""

    __slots__ = ("encoded", "number", "uses")

    def __init__(self, encoded: bytes, number: i64) -> None:
        self.encoded = encoded
        self.number = number
        self.uses: i64 = 0

    def equals(self, data: bytes, start: i64, end: i64) -> bool:
        """Return whether this word is `data[start:end]`."""
        encoded = self.encoded
        if len(encoded) != end - start:
            return False
        # This runs for every word of every routing key, and a slice of `data` would allocate.
        for offset in range(end - start):  # noqa: SIM110 - all() is slower when compiled
            if encoded[offset] != data[start + offset]:
                return False
        return True


# Marks a slot that more than one word has been assigned to.
_COLLISION: Final = _Word(b"", UNKNOWN)


@final
class Words:
    """A multiset of words, each of which has a positive number below `number_limit`."""

    __slots__ = ("_by_encoding", "_slots", "number_limit")

    def __init__(self) -> None:
        self._by_encoding: dict[bytes, _Word] = {}
        # Allocated with the first word, because most predeclared exchanges never get a binding.
        self._slots: list[_Word | None] = []
        self.number_limit: i64 = 2

    def add(self, text: str) -> None:
        """Count one more use of a word."""
        encoded = _encode(text)
        word = self._by_encoding.get(encoded)
        if word is None:
            word = self._by_encoding[encoded] = _Word(encoded, self.number_limit)
            self.number_limit += 1
            if not self._slots:
                self._slots = [None] * SLOT_COUNT
            slot = _slot_of(encoded, 0, len(encoded))
            self._slots[slot] = word if self._slots[slot] is None else _COLLISION
        word.uses += 1

    def remove(self, text: str) -> None:
        """Count one use less, and forget the word after its last use."""
        encoded = _encode(text)
        word = self._by_encoding[encoded]
        word.uses -= 1
        if word.uses > 0:
            return
        del self._by_encoding[encoded]
        slot = _slot_of(encoded, 0, len(encoded))
        if not self._by_encoding:
            self._slots = []
        elif self._slots[slot] is word:
            self._slots[slot] = None

    def number(self, data: bytes, start: i64, end: i64) -> i64:
        """Return the number of the word `data[start:end]`, or UNKNOWN."""
        word = self._slots[_slot_of(data, start, end)] if self._slots else None
        if word is _COLLISION:
            word = self._by_encoding.get(data[start:end])
        return word.number if word is not None and word.equals(data, start, end) else UNKNOWN


def _encode(text: str) -> bytes:
    try:
        return text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        # No routing key decodes to such a word, so any encoding will do.
        return text.encode("utf-8", "surrogatepass")


def _slot_of(data: bytes, start: i64, end: i64) -> i64:
    checksum: i64 = 0
    for position in range(start, end):
        checksum = (checksum * 31 + i64(data[position])) & (SLOT_COUNT - 1)
    return checksum
