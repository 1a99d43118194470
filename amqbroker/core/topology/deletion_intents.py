"""The unfinished deletions of a virtual host, which its definition stores (see deletions.py)."""

from typing import Final, final

from amqbroker.exchanges.base import EXCHANGE, QUEUE, Destination, Table

# The name of the field in the virtual host's definition.
INTENTS_FIELD: Final = "deleting"
_KIND_FIELDS: Final = {QUEUE: "queues", EXCHANGE: "exchanges"}


@final
class DeletionIntents:
    """The queues and exchanges that are being deleted, and whether the virtual host itself is."""

    def __init__(self) -> None:
        self.targets: dict[Destination, None] = {}
        self.includes_vhost = False

    def is_empty(self) -> bool:
        return not self.targets and not self.includes_vhost

    def to_table(self) -> Table:
        table: Table = {"vhost": self.includes_vhost}
        for kind, field in _KIND_FIELDS.items():
            # A name need not be valid UTF-8.
            table[field] = [
                bytearray(each.name.encode("utf-8", "surrogateescape"))
                for each in self.targets
                if each.kind == kind
            ]
        return table


def read_intents(table: object) -> DeletionIntents:
    """Decode the result of `DeletionIntents.to_table`. None stands for no deletions."""
    intents = DeletionIntents()
    if isinstance(table, dict):
        intents.includes_vhost = table["vhost"] is True
        for kind, field in _KIND_FIELDS.items():
            for name in table[field]:
                intents.targets[Destination(kind, name.decode("utf-8", "surrogateescape"))] = None
    return intents
