"""Confines an import to one virtual host, the *target*.

The document's entries may name no virtual host, the target, or one other virtual host, of which the
target then becomes a copy. From the export of a whole broker, the target takes its own entries.
As in RabbitMQ, users and global parameters are skipped, and a copy gets no permissions. Nor do
users that do not exist.
"""

from collections import Counter
from collections.abc import Iterator
from typing import final

from amqbroker.management.definitions.export import VHOST_SECTIONS, format_counts
from amqbroker.management.definitions.plan import ImportPlan
from amqbroker.management.definitions.reader import EntryReader, Item


def describes_broker(document: Item) -> bool:
    """Return whether a document can do without a target, because it names its virtual hosts."""
    lists = [x for x in map(document.get, VHOST_SECTIONS) if isinstance(x, list)]
    names = [isinstance(entry, dict) and "vhost" in entry for each in lists for entry in each]
    return all(names) and bool(
        names or not lists or document.get("vhosts") or document.get("users")
    )


@final
class VhostScope:
    """Selects the entries of a document that belong to the target."""

    def __init__(self, plan: ImportPlan, target: str) -> None:
        self._plan = plan
        self._target = target
        self._skipped: Counter[str] = Counter()

    def survey(self, document: Item) -> Iterator[None]:
        """Find the virtual host that the document describes, or record an error."""
        names: dict[str, None] = {}
        for entries in map(document.get, VHOST_SECTIONS):
            for entry in entries if isinstance(entries, list) else ():
                if isinstance(entry, dict) and isinstance(name := entry.get("vhost"), str):
                    names[name] = None
                yield None
        if self._target in names and document.get("vhosts"):
            return
        names.pop(self._target, None)
        if len(names) > 1:
            first, second, *_ = names
            self._plan.problems.append(
                f"the definitions are for several virtual hosts, such as '{first}' and '{second}': "
                f"export only the one that '{self._target}' should become a copy of"
            )
        self._plan.copied_vhost = next(iter(names), "")

    def admits(self, section: str, reader: EntryReader) -> bool:
        """Return whether to import an entry. If so, make it name the target."""
        named = reader.item.get("name" if section == "vhosts" else "vhost")
        if section in ("users", "global_parameters"):
            is_admitted = False
        else:
            source = self._plan.copied_vhost if section in VHOST_SECTIONS else self._target
            is_admitted = named in (None, self._target, source)
            if "user" in reader.item and section.endswith("permissions"):
                is_admitted &= self._plan.broker.users.get(str(reader.item["user"])) is not None
        if not is_admitted:
            self._skipped[section] += 1
        elif section != "vhosts":
            reader.item["vhost"] = self._target
        return is_admitted

    def report(self) -> None:
        """Add a note about the entries that were skipped."""
        if self._skipped:
            counts = format_counts(self._skipped)
            self._plan.notes.append(f"outside virtual host '{self._target}', so skipped: {counts}")
