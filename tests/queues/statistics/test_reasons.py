"""The declarations of the reasons by which a queue's ledger counts messages."""

from amqbroker.queues.statistics import reasons


def test_every_ledger_reason_belongs_to_exactly_one_group():
    groups = (*reasons.REMOVALS, *reasons.REFUSALS, *reasons.ROUTING_FAILURES, reasons.NO_LISTENER)
    assert [each.index for each in groups] == list(range(len(reasons.ALL)))
    assert len({each.name for each in groups}) == len(groups)
