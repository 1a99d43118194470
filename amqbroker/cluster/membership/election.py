"""One node's part in the election of members and of the controller.

The register says both (register.py). It is read every second and whenever a node is in doubt, and
written by compare and set. Links between the nodes tell who lives.

    follower     hears the controller, and acts on what that says
    controller   tells all members the definitions, lets nodes in, takes silent ones out
    outsider     no member: it asks to be let in
    cut off      a member that has not heard the controller for LAPSE_S: it answers no client

Whoever must be taken out is taken out by the register first; until then it counts (in_sync.py). A
member that does not hear the controller becomes it, and takes the silent one out with the same
write: two that do not hear each other would else take turns.

If the controller hears two members that do not hear each other, it takes one of them out until they
do."""

from __future__ import annotations

from typing import Final, final

from amqbroker.cluster.membership.in_sync import InSync
from amqbroker.cluster.membership.register import GIVEN_UP_EPOCHS, UNKNOWN_EPOCHS, Member, Register

# A member answers clients only while it heard the controller within this time.
LAPSE_S: Final = 2.0
# The controller lets a silent member count for so long, and a member a silent controller.
SILENT_S: Final = 3.0
# A node that is cut off for so long closes its connections. If a machine dies on which ZooKeeper's
# leader runs, too, ZooKeeper with its own defaults needs 11 s for another one.
CUT_OFF_S: Final = 20.0
# How often the register is read without cause, and while somebody waits to be let in.
READ_S: Final = 1.0
READ_SOON_S: Final = 0.1
# Members stand for election one after the other, so that few writes meet.
RANK_S: Final = 0.1
# Who has just started waits so much longer for one that has all definitions, or may have them.
BEHIND_S: Final = 1.0
# Who hears fewer members than it misses waits so much longer: the others are to go on.
MINORITY_S: Final = 1.5
# A wish that got no answer is made again after this time.
WISH_S: Final = 0.5


@final
class Neighbour:
    """Another node, as this one knows it by their link."""

    def __init__(self, member: Member, now: float) -> None:
        self.member = member
        self.is_linked = False
        # Its port refuses connections: the process is dead, or a firewall is between.
        self.is_refused = False
        # It answers, and nothing comes to its disk.
        self.disk_hangs = False
        # It had all definitions when the link was made.
        self.has_definitions = False
        self.heard_at = now
        self.life = 0
        # The version of the broker that it runs, as it said last.
        self.version = ""
        # The nodes whose data it has (replication/replacements.py).
        self.former_ids: list[str] = []
        # The members that it does not hear, as it says.
        self.misses: frozenset[str] = frozenset()

    def is_gone(self, now: float) -> bool:
        """Whether it counts as dead, hung or disconnected."""
        if not self.is_linked and self.is_refused and now >= self.heard_at:
            return True
        return self.is_silent(now)

    def is_silent(self, now: float) -> bool:
        """Whether nothing came from it, or came to its disk, for long."""
        return self.disk_hangs or now - self.heard_at > SILENT_S


@final
class Election:
    """One node's part in choosing members and the controller."""

    def __init__(self, me: Member, life: int, remembered: Register | None, now: float) -> None:
        """`remembered` is the register as the data folder has it: None for a node that never was in
        a cluster."""
        self.me = me
        self.life = life
        self.former_ids: list[str] = []
        self.remembered = remembered
        self.cluster_id = "" if remembered is None else remembered.cluster_id
        self.register: Register | None = None
        self.neighbours: dict[str, Neighbour] = {}
        # Set while this node is the controller.
        self.in_sync: InSync | None = None
        # The register that this node wants to have written, after it was read once more.
        self.wish: Register | None = None
        # The controller could not write the register, and must.
        self.is_stuck = False
        self.controller_is_stuck = False
        # This node's own disk.
        self.disk_hangs = False
        # It has just started: no disk has what is transient.
        self.lacks_definitions = False
        # Whom this node was told to take out, or to leave in peace.
        self.leaving: dict[str, bool] = {}
        self._read_at = -READ_S
        self._sure_at = now
        # The latest `heard_at`, which itself falls back when this node is removed or changes roles.
        self._in_touch_at = now
        self._wished_at = now
        self._free_since = -1.0
        self._somebody_joins = True

    # What others ask.

    def is_controller(self) -> bool:
        """Whether this life of this node is the controller."""
        return self.in_sync is not None

    def is_member(self) -> bool:
        """Whether the register names this node."""
        return self.register is not None and self.me.id in self.register.members

    def controller(self) -> str:
        """The controller's id, as far as this node knows; empty if there is none."""
        return self.register.controller if self.register is not None else ""

    def epoch(self) -> int:
        """The epoch of the controller."""
        return self.register.epoch if self.register is not None else 0

    def is_forgotten(self) -> bool:
        """Whether this node was in the cluster, and may not return."""
        before, register = self.remembered, self.register
        return (
            before is not None
            and register is not None
            and before.knows(self.me.id)
            and not register.knows(self.me.id)
        )

    def is_lost(self, node: str) -> bool:
        """Whether this node cannot return, as its disk is lost."""
        register = self.register
        if register is None or node == "" or node in register.members:
            return False
        return node not in register.away or register.away[node].number == 0

    def former_of(self, node: str) -> list[str]:
        """The nodes whose data this one has."""
        if node == self.me.id:
            return self.former_ids
        found = self.neighbours.get(node)
        return [] if found is None else found.former_ids

    def heard_at(self, now: float) -> float:
        """When this node last knew who the controller is."""
        register = self.register
        if register is None or not self.is_member():
            return self._sure_at
        if self.in_sync is None:
            found = self.neighbours.get(register.controller)
            return self._sure_at if found is None else found.heard_at
        if all(not self._is_silent(member, now) for member in self.in_sync.all()):
            return now
        return self._sure_at

    def is_cut_off(self, now: float) -> bool:
        """Whether clients must wait, as others may have gone on without this node."""
        return not self.is_member() or now - self.heard_at(now) > LAPSE_S

    def must_close(self, now: float) -> bool:
        """Whether clients are to be sent away: this node has been cut off for long, without a
        break."""
        return now - max(self.heard_at(now), self._in_touch_at) > CUT_OFF_S

    def wants_read(self, now: float) -> bool:
        """Whether the register should be read."""
        return now - self._read_at >= (READ_SOON_S if self._somebody_joins else READ_S)

    def doubt(self) -> None:
        """Let the register be read at once: it may know more."""
        self._read_at = -READ_S

    # What the links tell.

    def neighbour(self, member: Member, now: float) -> Neighbour:
        """Another node; it is a new one if nothing is known of it."""
        found = self.neighbours.get(member.id)
        if found is None:
            found = Neighbour(member, now)
            self.neighbours[member.id] = found
        return found

    def heard(self, member_id: str, now: float) -> None:
        """Note that a packet came from this node."""
        found = self.neighbours.get(member_id)
        if found is not None:
            found.heard_at = now
            found.is_refused = False

    def unlinked(self, member_id: str) -> None:
        """The connection is gone; the edge tries at once whether its port refuses another."""
        found = self.neighbours.get(member_id)
        if found is not None:
            found.is_linked = False

    def note_disk(self, member_id: str, hangs: bool) -> None:
        """Note whether a node's disk finishes its writes."""
        found = self.neighbours.get(member_id)
        if found is not None:
            found.disk_hangs = hangs

    def refused(self, member_id: str, now: float) -> None:
        """Note that a node's address refuses connections, as that of a process that has just died.
        After a long silence it may be a firewall."""
        found = self.neighbours.get(member_id)
        if found is not None and not found.is_linked and not found.is_silent(now):
            found.is_refused = True

    def missed(self, now: float) -> frozenset[str]:
        """The members that this node has not heard for long, though others may."""
        register = self.register
        if register is None:
            return frozenset()
        known = self.neighbours
        return frozenset(
            [
                member_id
                for member_id in register.members
                if member_id != self.me.id and known[member_id].is_silent(now)
            ]
        )

    # What the register says.

    def read(self, register: Register, now: float) -> None:
        """The register as it was just read."""
        self._read_at = now
        self.learn(register, now)
        if self.in_sync is not None and self.register is register:
            self._sure_at = now

    def learn(self, register: Register, now: float) -> None:
        """The register as it was at some time: there may be a newer one."""
        before = self.register
        if before is not None and register.count < before.count:
            return
        if before is not None and before.epoch != register.epoch:
            # The one that was stuck is the controller no more.
            self.controller_is_stuck = False
        self.register = register
        self.cluster_id = register.cluster_id
        for member in register.members.values():
            self.neighbour(member, now)
        if register.controller != self.me.id or register.life != self.life:
            self.in_sync = None
            self.is_stuck = False
        elif self.in_sync is None:
            self.in_sync = InSync(register.count, frozenset(register.members))
        else:
            self.in_sync.learn(register.count, frozenset(register.members))
        if self.is_member():
            self.me = self.me.numbered(register.members[self.me.id].number)
        wish = self.wish
        if wish is not None and (
            register.count >= wish.count or register.version != wish.version - 1
        ):
            self.wish = None
            self.is_stuck = False

    def found_nothing(self, now: float) -> None:
        """Act on that there is no register: a node that never was in a cluster makes one. A wish to
        replace the lost one must not replace another."""
        self._read_at = now
        if self.wish is not None and self.wish.version > 1:
            self.wish = None

    def make(self, cluster_id: str) -> None:
        """Be the first member of a new cluster."""
        me = self.me.numbered(1)
        self.wish = Register(1, cluster_id, 1, me.id, self.life, {me.id: me}, 2)

    def restore(self, now: float) -> None:
        """The register is gone, and an operator says that this node's knowledge is the
        cluster's."""
        register = self.register or self.remembered
        assert register is not None
        members = dict(register.members)
        is_copy = not register.knows(self.me.id)
        if is_copy:
            # It was restored from a backup, as all disks are lost.
            members = {}
        members.setdefault(self.me.id, self.me.numbered(register.next_number))
        made = register.next(members, self.me.id, self.life)
        made.leap(GIVEN_UP_EPOCHS if self.is_cut_off(now) else UNKNOWN_EPOCHS)
        made.version = 1
        if is_copy:
            made.away = {each.id: each.numbered(0) for each in register.known()}
        self._wish(made, now)

    def take_over(self, now: float) -> None:
        """Let this node go on alone, by an operator's word: those that know more do not return."""
        register = self.register
        assert register is not None
        me = register.members.get(self.me.id) or self.me.numbered(register.next_number)
        made = register.next({me.id: me}, me.id, self.life)
        made.leap(GIVEN_UP_EPOCHS)
        self._wish(made, now)

    # What to do.

    def tick(self, now: float, ready: dict[str, Member]) -> None:
        """Look who is gone, and who may come: `ready` are nodes that have all definitions."""
        self._in_touch_at = max(self._in_touch_at, self.heard_at(now))
        register = self.register
        if register is None or not self.is_member():
            self._somebody_joins = True
            return
        self._somebody_joins = any(
            known.is_linked and known.member.id not in register.members
            for known in self.neighbours.values()
        )
        if self.disk_hangs:
            # Others must go on, and this node cannot follow.
            self.is_stuck = self.in_sync is not None
            return
        self.is_stuck = self.is_stuck and self.wish is not None
        if self.wish is not None:
            if now - self._wished_at > WISH_S:
                self.is_stuck = self.is_stuck or now - self._wished_at > LAPSE_S
            return
        if self.in_sync is not None:
            self._tend_members(register, self.in_sync, now, ready)
        elif self._must_become_controller(register, now):
            self._become_controller(register, now)

    def _tend_members(
        self, register: Register, in_sync: InSync, now: float, ready: dict[str, Member]
    ) -> None:
        members = dict(register.members)
        heard, silent = self._count_heard(register, now)
        # If this node is the one that nobody hears, most members are to go on without it.
        since = now - MINORITY_S if silent > heard else now
        for member_id in list(members):
            if member_id != self.me.id and (
                self.neighbours[member_id].is_gone(since) or member_id in self.leaving
            ):
                del members[member_id]
        self._part(members, now)
        has_moved = self._look_where_they_are(members)
        number = register.next_number
        for member in ready.values():
            if (
                member.id not in register.members
                and member.id not in self.leaving
                and not self.neighbours[member.id].disk_hangs
                and not self._count_parted(member.id, members, now)
            ):
                # From now on it counts, whatever becomes of the question.
                members[member.id] = Member(member.id, member.name, member.address, number)
                number += 1
        is_forgotten = any(member_id in self.leaving for member_id in register.away)
        if has_moved or is_forgotten or members.keys() != register.members.keys():
            in_sync.ask(frozenset(members))
            self._wish(register.next(members, forgotten=self.leaving), now)

    def _part(self, members: dict[str, Member], now: float) -> None:
        """Leave out the fewest, so that all members hear each other; of two the newer one."""
        while True:
            parted = [
                (self._count_parted(member.id, members, now), member.number, member.id)
                for member in members.values()
            ]
            count, _, worst = max(parted)
            if count == 0:
                return
            del members[worst]

    def _count_parted(self, member_id: str, members: dict[str, Member], now: float) -> int:
        """How many members do not reach this node, though the controller hears both."""
        if member_id == self.me.id or self._is_silent(member_id, now):
            return 0
        misses = self.neighbours[member_id].misses
        count = 0
        for other in members:
            if other not in (member_id, self.me.id) and not self._is_silent(other, now):
                count += other in misses or member_id in self.neighbours[other].misses
        return count

    def _look_where_they_are(self, members: dict[str, Member]) -> bool:
        """Nodes may start again with another name or address; whether one did."""
        has_moved = False
        for known in list(members.values()):
            now = self.me if known.id == self.me.id else self.neighbours[known.id].member
            if (known.name, known.address) != (now.name, now.address):
                members[known.id] = now.numbered(known.number)
                has_moved = True
        return has_moved

    def _must_become_controller(self, register: Register, now: float) -> bool:
        """Whether there is no controller, or one that cannot do what it must."""
        controller = self.neighbours.get(register.controller)
        is_free = (
            register.controller == self.me.id
            or controller is None
            or controller.is_gone(now)
            or controller.life not in (0, register.life)
            or self.controller_is_stuck
        )
        if not is_free:
            self._free_since = -1.0
            return False
        if self._free_since < 0:
            self._free_since = now
        patience = sorted(register.members).index(self.me.id) * RANK_S
        heard, silent = self._count_heard(register, now)
        if silent >= heard:
            patience += MINORITY_S
        if self.lacks_definitions and any(
            self._may_have_definitions(member_id, now) for member_id in register.members
        ):
            patience += BEHIND_S
        return now - self._free_since >= patience

    def _may_have_definitions(self, member_id: str, now: float) -> bool:
        """Whether another member has all definitions, or lives and has not said it yet."""
        if member_id == self.me.id:
            return False
        found = self.neighbours[member_id]
        return found.has_definitions if found.is_linked else not found.is_gone(now)

    def _count_heard(self, register: Register, now: float) -> tuple[int, int]:
        """How many members this node hears, itself included, and how many are silent. A process
        that has just died is neither; if several have, a firewall may refuse their connections.
        """
        heard = 1
        silent = 0
        refused = 0
        for member_id in register.members:
            found = self.neighbours.get(member_id)
            if member_id == self.me.id:
                continue
            if found is not None and found.is_refused and not found.is_silent(now):
                refused += 1
            elif self._is_silent(member_id, now):
                silent += 1
            else:
                heard += 1
        return heard, silent + (refused if refused > 1 else 0)

    def _become_controller(self, register: Register, now: float) -> None:
        members = dict(register.members)
        controller = self.neighbours.get(register.controller)
        if register.controller != self.me.id and (controller is None or controller.is_gone(now)):
            members.pop(register.controller, None)
        self._free_since = -1.0
        self.controller_is_stuck = False
        self._wish(register.next(members, self.me.id, self.life), now)

    def _wish(self, register: Register, now: float) -> None:
        self.wish = register
        self._wished_at = now

    def _is_silent(self, member_id: str, now: float) -> bool:
        if member_id == self.me.id:
            return False
        found = self.neighbours.get(member_id)
        return found is None or now - found.heard_at > LAPSE_S
