"""Finds a binding by the arguments with which it is listed.

JSON cannot express timestamps, decimals and binary strings. Without this lookup, a binding with
such an argument could not be deleted, and an import of its export would add a second binding.
"""

from typing import final

from amqbroker.exchanges.base import Destination, Exchange, Table, freeze
from amqbroker.management.values import table_to_json


@final
class ListedBindings:
    """The bindings from one exchange to one destination."""

    def __init__(self, exchange: Exchange, destination: Destination) -> None:
        self._exchange = exchange
        self._destination = destination
        self._arguments: dict[tuple[str, object], Table] | None = None

    def arguments_for(self, key: str, listed: Table) -> Table:
        """Return the stored arguments that are listed as `listed`, or else `listed` itself."""
        if not listed:
            return listed
        if self._arguments is None:
            self._arguments = {
                (each.key, freeze(table_to_json(each.arguments))): each.arguments
                for each in self._exchange.bindings_to(self._destination)
            }
        return self._arguments.get((key, freeze(listed)), listed)
