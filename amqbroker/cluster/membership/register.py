"""The register: the cluster's only state in ZooKeeper, which lists the members and the controller.

The register is updated only by compare-and-set. Both `version` and `count` increase by one with
each write. When a lost register is recreated, `version` restarts at 1 but `count` keeps increasing.

A member is identified by the id in its data directory, not by its name, so a node with a new disk
is a new member. The controller is one specific incarnation (process run) of a member, and each
election starts a new epoch.

No commit waits for the disk of a *demoted* member, so it can be neither the controller nor a
witness. It is stored among the absent nodes.

Any member may write its own entry in `bypasses` (replication/bypass.py).
"""

import json
from collections.abc import Container, Sequence
from typing import Final, final

from amqbroker.queues.replication.placement import RECOVERIES_KEPT

FORMAT: Final = 1
# The format of a register with `bypasses`. A release before 0.11 refuses it, and logs this text.
BYPASS_FORMAT: Final = (
    "2 while a replica lags (if this lasts, start release 0.11 until no node is shown as lagging)"
)
# The number of epochs skipped when an operator restores the register from a node that may have
# missed register updates. Skipping ensures that no epoch is reused.
RESTORE_EPOCH_SKIP: Final = 1 << 10
# The number of epochs skipped when an operator forces a node to become the controller although it
# may have missed definition changes.
TAKEOVER_EPOCH_SKIP: Final = 1 << 16
# The upper bound of the random epoch offset that distinguishes two restores of the same backup.
RESTORE_EPOCH_SPREAD: Final = 1 << 14
# The number of recent controllers, and of recent authors, that a register remembers.
HISTORY_KEPT: Final = 16

# The epoch and number of the newest definitions on a node's disk. The epoch is 0 if it has none.
type DiskVersion = tuple[int, int]
# By a leader's id and incarnation, the mirror that may lack messages which the leader confirmed.
type Bypasses = dict[tuple[str, int], str]


class RegisterError(ValueError):
    """The value in ZooKeeper is not a register that this broker version can read."""


@final
class Member:
    """A node as listed in the membership register.

    `address` is where peers connect to the node. `number` identifies the node in connection ids and
    is never reused. A node whose disk is lost has the number 0. `version` is the broker version
    that the node last ran, or "" if a controller older than 0.5 wrote the register.
    """

    def __init__(
        self, member_id: str, name: str, address: str, number: int, version: str = ""
    ) -> None:
        self.id = member_id
        self.name = name
        self.address = address
        self.number = number
        self.version = version

    def with_number(self, number: int) -> Member:
        """Return a copy of this member with the given number."""
        return Member(self.id, self.name, self.address, number, self.version)


@final
class Register:
    """One version of the register. `absent` holds former members that may rejoin."""

    def __init__(
        self,
        version: int,
        cluster_id: str,
        epoch: int,
        controller: str,
        incarnation: int,
        members: dict[str, Member],
        next_number: int,
        count: int = 1,
        absent: dict[str, Member] | None = None,
    ) -> None:
        self.version = version
        self.write_count = count
        self.cluster_id = cluster_id
        self.epoch = epoch
        self.controller = controller
        self.incarnation = incarnation
        self.members = members
        self.absent_members = absent or {}
        self.next_member_number = next_number
        self.demoted: frozenset[str] = frozenset()
        # While there is only one full member, the nodes that left last. They are its witnesses.
        self.last_left: list[str] = []
        # Whether that member may have delivered stream offsets that its witnesses do not know of.
        self.has_unshared_offsets = False
        # For each recent forced recovery, the definitions version from which the cluster continued,
        # by the epoch that the recovery began.
        self.recoveries: dict[int, DiskVersion] = {}
        # The ids of the nodes whose data a restore of the cluster has superseded.
        self.superseded: list[str] = []
        # The earlier versions, as runs of (first count, last count, the controller's incarnation).
        self.history: list[tuple[int, int, int]] = []
        # The controller's `cluster.absence_timeout_s`, or None if its release has no such setting.
        self.absence_timeout_s: int | None = None
        self.bypasses: Bypasses = {}
        # By recent count, the number of the member that changed only `bypasses`, or else 0.
        self.authors: dict[int, int] = {}

    def encode(self, *, is_for_disk: bool = False) -> bytes:
        """Encode the register as JSON, without the version, which ZooKeeper tracks itself.

        Every release can read the copy on a node's disk, so that a rollback can start.
        """
        full = self.without_demoted()
        value = {
            "format": BYPASS_FORMAT if self.bypasses and not is_for_disk else FORMAT,
            "cluster": self.cluster_id,
            "count": self.write_count,
            "epoch": self.epoch,
            "controller": self.controller,
            "life": self.incarnation,
            "next_number": self.next_member_number,
            "members": _encode_members(full.members),
            "away": _encode_members(full.absent_members),
            "demoted": sorted(self.demoted),
            "last_left": self.last_left,
            "unshared_offsets": self.has_unshared_offsets,
            "recoveries": [[epoch, base[0], base[1]] for epoch, base in self.recoveries.items()],
            "history": self.history,
            "absence_timeout_s": self.absence_timeout_s,
            "bypasses": encode_bypasses(self.bypasses),
            "authors": self.authors,
        }
        if self.superseded:
            value["superseded"] = self.superseded
        return json.dumps(value, indent=1).encode()

    def full_members(self) -> dict[str, Member]:
        """Return the members that are not demoted."""
        return {node: each for node, each in self.members.items() if node not in self.demoted}

    def has_witness(self) -> bool:
        """Return False if the controller is the only full member, although there are others."""
        return not self.demoted or len(self.members) - len(self.demoted) > 1

    def without_demoted(self) -> Register:
        """Return a view of the membership in which the demoted members are absent."""
        view = Register(
            self.version,
            self.cluster_id,
            self.epoch,
            self.controller,
            self.incarnation,
            self.full_members(),
            self.next_member_number,
            self.write_count,
            {**self.absent_members, **{node: self.members[node] for node in sorted(self.demoted)}},
        )
        view.last_left = self.last_left
        return view

    def next(
        self,
        members: dict[str, Member],
        controller: str | None = None,
        incarnation: int = 0,
        forgotten: Container[str] = (),
        demoted: frozenset[str] | None = None,
    ) -> Register:
        """Return the next version of the register. Passing `controller` starts a new epoch."""
        is_elected = controller is not None
        absent = {
            member_id: member
            for member_id, member in {**self.absent_members, **self.members}.items()
            if member_id not in members and member_id not in forgotten
        }
        register = Register(
            self.version + 1,
            self.cluster_id,
            self.epoch + 1 if is_elected else self.epoch,
            controller if controller is not None else self.controller,
            incarnation if is_elected else self.incarnation,
            members,
            max([self.next_member_number, *(member.number + 1 for member in members.values())]),
            self.write_count + 1,
            absent,
        )
        kept = self.demoted if demoted is None else demoted
        register.demoted = frozenset(
            [node for node in members if node in kept and node != register.controller]
        )
        if len(register.full_members()) == 1:
            register.last_left = [
                node for node in [*self.last_left, *self.full_members()] if node in absent
            ]
            register.has_unshared_offsets = self.has_unshared_offsets
        register.recoveries = self.recoveries
        register.superseded = self.superseded
        register.history = self._history_with_self()[-HISTORY_KEPT:]
        register.bypasses = self.bypasses
        authors = [*self.authors.items(), (register.write_count, 0)]
        register.authors = dict(authors[-HISTORY_KEPT:])
        return register

    def with_bypasses(self, bypasses: Bypasses, author: str) -> Register:
        """Return the next version, in which a member has changed nothing but these entries."""
        register = self.next(dict(self.members))
        register.absence_timeout_s = self.absence_timeout_s
        register.bypasses = bypasses
        register.authors[register.write_count] = self.members[author].number
        return register

    def changes_only_bypasses(self) -> bool:
        """Return whether this version was made by `with_bypasses`."""
        return self.authors.get(self.write_count, 0) != 0

    def membership_count(self) -> int:
        """Return a count after which only `with_bypasses` has made versions."""
        count = self.write_count
        while self.authors.get(count, 0) != 0:
            count -= 1
        return count

    def _history_with_self(self) -> list[tuple[int, int, int]]:
        history, first = list(self.history), self.write_count
        if history and history[-1][1] == first - 1 and history[-1][2] == self.incarnation:
            first = history.pop()[0]
        return [*history, (first, self.write_count, self.incarnation)]

    def conflicts_with(self, other: Register) -> bool:
        """Return whether two controllers or authors have had the same count, so that neither
        register follows from the other.

            other:  a has 1 to 9                ZooKeeper then reverts to 5, which c saw last
            self:   a has 1 to 5, c 6 to 10     the count is higher, but c lacks a's later data
        """
        others = other._history_with_self()
        for first, last, incarnation in self._history_with_self():
            if any(
                each[0] <= last and first <= each[1] and each[2] != incarnation for each in others
            ):
                return True
        return any(other.authors.get(count, own) != own for count, own in self.authors.items())

    def force_recovery(self, base: DiskVersion) -> None:
        """Make this new epoch continue from definitions that may lack the newest changes."""
        self.skip_epochs(TAKEOVER_EPOCH_SKIP)
        self.last_left = []
        recoveries = [*self.recoveries.items(), (self.epoch, base)]
        self.recoveries = dict(recoveries[-RECOVERIES_KEPT:])

    def has_diverged_from(self, saved: Register) -> bool:
        """Return whether `saved` follows a forced recovery that is not in this register's history.

        Both histories may then have used the same terms and indexes for different messages.
        """
        last = max(saved.recoveries, default=0)
        bases = self.recoveries.values()
        return last not in self.recoveries and any(base[0] < last for base in bases)

    def skip_epochs(self, epochs: int) -> None:
        """Advance `epoch` and `count` by `epochs`, past any values that other nodes may have
        used.
        """
        self.authors.pop(self.write_count, None)
        self.epoch += epochs
        self.write_count += epochs

    def lists_node(self, member_id: str) -> bool:
        """Return whether a node is a member or may rejoin."""
        return member_id in self.members or member_id in self.absent_members

    def known_nodes(self) -> list[Member]:
        """Return the current and absent members, sorted by name."""
        return sorted([*self.members.values(), *self.absent_members.values()], key=lambda m: m.name)


def _encode_members(members: dict[str, Member]) -> dict[str, dict[str, object]]:
    return {
        member.id: {
            "name": member.name,
            "address": member.address,
            "number": member.number,
            "version": member.version,
        }
        for member in members.values()
    }


def _decode_members(members: dict[str, dict[str, object]]) -> dict[str, Member]:
    return {
        _require_string(member_id): Member(
            _require_string(member_id),
            _require_string(member["name"]),
            _require_string(member["address"]),
            _require_count(member["number"]),
            str(member.get("version", "")),
        )
        for member_id, member in members.items()
    }


def encode_bypasses(bypasses: Bypasses) -> list[tuple[str, int, str]]:
    """Return the entries as (leader, incarnation, mirror), for JSON."""
    return [(run[0], run[1], mirror) for run, mirror in bypasses.items()]


def decode_bypasses(entries: Sequence[Sequence[object]]) -> Bypasses:
    """Decode the output of `encode_bypasses`. Raises ValueError."""
    return {
        (_require_string(leader), _require_count(incarnation)): _require_string(mirror)
        for leader, incarnation, mirror in entries
    }


def decode(data: bytes, version: int) -> Register:
    """Decode a register read from ZooKeeper. Raises RegisterError."""
    try:
        value = json.loads(data)
        found = value["format"]
        if found not in (FORMAT, BYPASS_FORMAT):
            raise RegisterError(
                f"the register has format {found}, but this broker supports format {FORMAT}"
            )
        members = _decode_members(value["members"])
        register = Register(
            version,
            _require_string(value["cluster"]),
            _require_count(value["epoch"]),
            _require_string(value["controller"]),
            _require_count(value["life"]),
            members,
            _require_count(value["next_number"]),
            _require_count(value["count"]),
            _decode_members(value["away"]),
        )
        demoted = [_require_string(node) for node in value.get("demoted", [])]
        register.demoted = frozenset(demoted)
        for member_id in demoted:
            members[member_id] = register.absent_members.pop(member_id)
        register.last_left = [_require_string(node) for node in value.get("last_left", [])]
        register.has_unshared_offsets = value.get("unshared_offsets") is True
        register.superseded = [_require_string(node) for node in value.get("superseded", [])]
        register.bypasses = decode_bypasses(value.get("bypasses", []))
        for count, author in value.get("authors", {}).items():
            register.authors[int(count)] = _require_count(author)
        if (timeout_s := value.get("absence_timeout_s")) is not None:
            register.absence_timeout_s = _require_count(timeout_s)
        for epoch, base_epoch, base_number in value.get("recoveries", []):
            base = (_require_count(base_epoch), _require_count(base_number))
            register.recoveries[_require_count(epoch)] = base
        for first, last, incarnation in value.get("history", []):
            run = (_require_count(first), _require_count(last), _require_count(incarnation))
            register.history.append(run)
    except RegisterError:
        raise
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise RegisterError(f"the register cannot be read: {error!r}") from None
    if register.controller not in members:
        raise RegisterError("the register names a controller that is not a member")
    return register


def _require_string(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError(f"expected a non-empty string, found {value!r}")
    return value


def _require_count(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise ValueError(f"expected a non-negative integer, found {value!r}")
    return value
