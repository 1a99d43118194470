"""The controller's rules for demoting and reinstating members.

The register records a demotion, so it needs nothing from the member itself. Commits then no longer
wait for that member's disk. It still receives and applies every change, and the reply to a change
still waits for that, so its clients never act on outdated definitions.

    demotion        write the register, and then stop waiting for the member
    reinstatement   wait for it again, and write the register once it has stored every commit

Every full member thus has every committed change on disk, whether or not a write succeeds. The
full members are a majority. If failures leave only one, nothing is committed until a demoted
member has been reinstated or removed, because a change would otherwise have no witness.
"""

from typing import Final, final

from amqbroker.cluster.membership.register import Register

FULL_MEMBERS_MIN: Final = 2


@final
class Demotions:
    """The inputs and the state of the controller's decisions on demotions."""

    def __init__(self) -> None:
        # The members that should be demoted (laggards.py).
        self.wanted: list[str] = []
        # The members that follow this controller, and have stored every committed change.
        self.up_to_date: list[str] = []
        # Whether every member has applied every change.
        self.is_idle = False
        # The demoted members that commits do not wait for.
        self.exempt: frozenset[str] = frozenset()

    def register_changed(self, register: Register) -> None:
        self.exempt = register.demoted

    def allowed(self, register: Register) -> frozenset[str]:
        """Return as many of the wanted members as can be demoted. Demoted ones take precedence."""
        members = sorted(register.members)
        count_max = (len(members) - 1) // 2
        demoted = [node for node in members if node in register.demoted]
        others = [node for node in members if node in self.wanted and node not in demoted]
        chosen = [node for node in demoted if node in self.wanted][:count_max]
        return frozenset(chosen + others[: max(count_max - len(demoted), 0)])

    def next_demoted(self, register: Register, allowed: frozenset[str]) -> frozenset[str]:
        """Start reinstating all but the `allowed` members, and return those to record next."""
        self.exempt &= allowed
        return allowed | (register.demoted - frozenset(self.up_to_date))
