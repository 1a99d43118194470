"""Checks that the message ledgers balance. In-memory nodes run this after each turn."""

from amqbroker.queues.states import held_count
from amqbroker.queues.statistics import reasons

# With more queues, a check after every turn would make a test quadratic.
QUEUES_CHECKED_PER_TURN_MAX = 50


def expected_count(ledger):
    """Return the number of messages that a queue must hold. This is faster than `balance_of`."""
    tally = ledger._tally
    others = 0 if tally is None else sum(map(tally.count, reasons.REMOVALS))
    return ledger.at_start + ledger.entered - ledger._acknowledged - others


def check_balance(broker):
    """Assert that each queue served by this broker holds as many messages as its ledger says."""
    for queue in broker.all_queues():
        ledger = queue.ledger
        if queue.is_served():
            assert held_count(queue) == expected_count(ledger), (
                f"the ledger of {queue.name} on {broker.name} is out of balance: "
                f"{ledger.at_start} at the start, {ledger.entered} entered, "
                f"{held_count(queue)} held, removed: {ledger.counts(reasons.REMOVALS)}"
            )


def check_continuity(broker):
    """Assert that the ledgers of a broker that has seen only planned operations have no gaps."""
    for queue in broker.all_queues():
        totals = queue.ledger.totals()
        gaps = [totals.get(name) for name in ("at_start", "interruptions", "found", "unaccounted")]
        assert not queue.is_served() or not any(gaps), f"the ledger of {queue.name}: {totals}"


def check_balance_after_turn(broker):
    """Check the balance, unless the broker has too many queues for a check after every turn."""
    if sum(len(vhost.queues) for vhost in broker.vhosts.values()) <= QUEUES_CHECKED_PER_TURN_MAX:
        check_balance(broker)


def describe_unbalanced(rows):
    """Describe the ledgers that do not balance, in rows of `list_queues name ledger`."""
    return [
        f"the ledger of {name} is out of balance: {ledger}"
        for name, ledger in rows
        # A queue has no ledger while it is down, or while its leader runs an older release.
        if ledger
        and ledger["at_start"] + ledger["entered"]
        != ledger["held"] + sum(ledger["removed"].values())
    ]
