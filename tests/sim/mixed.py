"""Runs that add one or several optional parts (parts.py) to the simulation in messages.py."""

import random

from tests.sim import messages
from tests.sim.administrators import Administrators
from tests.sim.changed_queues import ChangedQueues
from tests.sim.conditional_deletions import ConditionalDeletions
from tests.sim.dead_letters import DeadLetters
from tests.sim.firewalls import Firewalls
from tests.sim.frozen_processes import FrozenProcesses
from tests.sim.full_disks import FullDisks
from tests.sim.groups import Groups
from tests.sim.late_mirrors import LateMirrors
from tests.sim.operators import Operators
from tests.sim.rebinding import Rebinding
from tests.sim.republishing import Republishing
from tests.sim.retries import Retries
from tests.sim.returning_clients import ReturningClients
from tests.sim.revocations import Revocations
from tests.sim.schedules import DeliveryTimes, Schedules
from tests.sim.sharing_workers import SharingWorkers
from tests.sim.slow_links import SlowLinks
from tests.sim.small_disks import SmallDisks
from tests.sim.streams.workload import Streams
from tests.sim.token_users import TokenUsers
from tests.sim.transactions import Transactions

# Keyed by the name on the command line, as in `python -m tests.sim transactions`.
PARTS = {
    "administrators": Administrators,
    "changed-queues": ChangedQueues,
    "conditional-deletions": ConditionalDeletions,
    "dead-letters": DeadLetters,
    "delivery-times": DeliveryTimes,
    "firewalls": Firewalls,
    "frozen": FrozenProcesses,
    "full-disks": FullDisks,
    "groups": Groups,
    "late-mirrors": LateMirrors,
    "operators": Operators,
    "rebinding": Rebinding,
    "retries": Retries,
    "republishing": Republishing,
    "returning": ReturningClients,
    "revocations": Revocations,
    "sharing": SharingWorkers,
    "schedules": Schedules,
    "slow-links": SlowLinks,
    "small-disks": SmallDisks,
    "streams": Streams,
    "tokens": TokenUsers,
    "transactions": Transactions,
}
# Every other run of `streams` adds the faults of one of these parts.
STREAM_COMPANIONS = ("firewalls", "frozen", "full-disks", "slow-links", "small-disks")


def play(name, seed, *, steps=messages.STEPS):
    """Run with the named part, or with several for `mixed`. Return the confirm count."""
    names = [name]
    if name == "mixed":
        names = random.Random(seed).sample(sorted(PARTS), min(len(PARTS), 2 + seed % 2))
    elif name == "streams":
        names += random.Random(seed).sample(STREAM_COMPANIONS, seed % 2)
    # Operators go first: they restore a lost register, and other parts need a controller.
    names.sort(key="operators".__ne__)
    run = messages.Run(seed, parts=[PARTS[each] for each in names])
    run.play(steps=steps)
    return len(run.confirmed)
