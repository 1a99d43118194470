"""Finds the queues that dead-letter to an exchange, or the exchanges that fall back on it."""

from typing import final


@final
class RouteIndex:
    """The names of some objects, by the exchange and the routing key of their route.

    The key is None if each message keeps its own.
    """

    def __init__(self) -> None:
        self.sources: dict[str, dict[str | None, dict[str, None]]] = {}
        self.routes: dict[str, tuple[str, str | None]] = {}

    def put(self, name: str, exchange: str | None, key: str | None = None) -> None:
        """Record an object's route. An `exchange` of None removes it."""
        old = self.routes.pop(name, None)
        if old is not None:
            by_key = self.sources[old[0]]
            del by_key[old[1]][name]
            if not by_key[old[1]]:
                del by_key[old[1]]
            if not by_key:
                del self.sources[old[0]]
        if exchange is not None:
            self.routes[name] = (exchange, key)
            self.sources.setdefault(exchange, {}).setdefault(key, {})[name] = None

    def sources_of(self, exchange: str, key: str | None) -> list[str]:
        """Return the objects that may send messages with this key, or with any, to an exchange."""
        by_key = self.sources.get(exchange, {})
        return [
            name
            for each in (by_key if key is None else [key, None])
            for name in by_key.get(each, {})
        ]
