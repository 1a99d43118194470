"""Notices the policies and parameters that an operator changes at the source during a run."""

from collections.abc import Iterable, Set
from typing import Final, NamedTuple, override

from amqbroker.management.definitions.policy_targets import OPERATOR_POLICY
from amqbroker.migration.messages.shovels import PREFIXES
from amqbroker.migration.objects.policies import POLICY
from amqbroker.migration.objects.queues import Item, QueueKey, key_of

_FIELDS: Final = ("pattern", "apply-to", "priority", "definition", "value")


class Setting(NamedTuple):
    """The identity of a policy or a parameter."""

    kind: str
    key: QueueKey

    @property
    def is_policy(self) -> bool:
        return self.kind in (POLICY, OPERATOR_POLICY)

    @override
    def __str__(self) -> str:
        return f"{self.kind.replace('_', ' ')} '{self.key.name}' in vhost '{self.key.vhost}'"


type Settings = dict[Setting, list[object]]


def setting_of(item: Item) -> Setting:
    """Return the identity of a definition or a row."""
    return Setting(item.get("component", POLICY), key_of(item))


def settings_of(rows: Iterable[Item], vhost: str) -> Settings:
    """Return the values in one virtual host or in all, without the migration's own shovels."""
    return {
        setting_of(row): list(map(row.get, _FIELDS))
        for row in rows
        if vhost in ("", row.get("vhost")) and not key_of(row).name.startswith(PREFIXES)
    }


def differing(before: Settings, after: Settings) -> set[Setting]:
    """Return the settings that were added, changed or deleted."""
    return {each for each in before | after if before.get(each) != after.get(each)}


def with_only(definitions: Item, settings: Set[Setting]) -> Item:
    """Leave out all other policies and parameters."""
    return definitions | {
        section: [item for item in definitions.get(section, []) if setting_of(item) in settings]
        for section in ("policies", "parameters")
    }
