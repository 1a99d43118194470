"""Builds the rows of similar objects by copying, because most of their columns are equal."""

from collections.abc import Callable
from typing import Any, Final, final

# The number of kinds of similar objects that one listing remembers.
TEMPLATES_MAX: Final = 1000


@final
class RowTemplates:
    """Reads the rows of one listing.

    `likeness` returns a key that is equal for two objects only if they differ in no column but the
    `individual` ones, or None. `individual` has the positions and getters of those columns.
    """

    def __init__(
        self,
        read: Callable[[Any], list[object]],
        likeness: Callable[[Any], object],
        individual: list[tuple[int, Callable[[Any], object]]],
    ) -> None:
        self._read = read
        self._likeness = likeness
        self._individual = individual
        self._templates: dict[object, list[object]] = {}

    def row_of(self, item: object) -> list[object]:
        """Return an object's row. Rows may share their values, which must not be modified."""
        key = self._likeness(item)
        if key is None:
            return self._read(item)
        template = self._templates.get(key)
        if template is None:
            row = self._read(item)
            if len(self._templates) < TEMPLATES_MAX:
                self._templates[key] = row.copy()
            return row
        row = template.copy()
        for position, getter in self._individual:
            row[position] = getter(item)
        return row
