"""Compares the totals that a node keeps of its queues with a count of all queues."""

import pytest

from amqbroker.api.metrics.table import AGE_METRIC_PREFIX, QUEUE_METRIC_SPECS, columns_for
from amqbroker.cluster.replication.critical_queues import is_unreplicated
from amqbroker.core.resources.memory_usage import measure_usage
from amqbroker.management.findings.queue_problems import problems_of
from amqbroker.management.listings.queues import QUEUES
from amqbroker.management.listings.statistics import queue_totals
from amqbroker.queues.deduplication.cache import deduplication_of
from amqbroker.queues.states import held_count
from amqbroker.queues.statistics.figures import FIGURES, figures_of, line_bytes
from amqbroker.queues.statistics.name_index import properties_of

COLUMNS = columns_for(QUEUE_METRIC_SPECS, {"state": "state"})


def recount(broker):
    """Recount the changed queues, and return the census."""
    census = broker.context.census
    for queue in census.changed_queues():
        census.recount(queue)
    return census


def check_census(broker):
    """Assert that the kept totals and sets equal those computed from every queue."""
    census = recount(broker)
    queues = [queue for queue in broker.all_queues() if not queue.is_delay_queue]
    served = [queue for queue in queues if queue.is_served()]
    for queue in served:
        if queue.share is not None:
            kept = dict(zip(FIGURES, queue.share.figures, strict=True))
            current = dict(zip(FIGURES, figures_of(queue), strict=True))
            assert kept == current, f"{queue.name} on {broker.name} changed without a touch"
    _check_metrics(broker)
    everywhere = census.totals(list(broker.vhosts.values()), None)
    assert everywhere["queues"] == len(queues)
    assert everywhere["messages_ready"] == sum(queue.ready_count() for queue in queues)
    assert set(census.remote_leaders()) == {q.leader for q in queues if not q.is_served()}
    assert set(census.non_empty) == {queue for queue in served if held_count(queue)}
    assert set(census.consumed) == {queue for queue in served if queue.consumers.all}
    assert set(census.queues_with_consumers()) == set(census.consumed)
    _check_categories(census, queues)
    _check_rows(broker)
    _check_watch_lists(broker, served)
    assert set(census.with_several_lines) == {q for q in queues if len(q.lines()) > 1}
    assert set(census.active) <= set(served)
    assert set(census.streams) == {queue for queue in queues if queue.stream is not None}
    assert {q for q in queues if deduplication_of(q) is not None} <= set(census.with_state)
    assert set(census.with_state) <= set(queues)
    size = sum(line_bytes(queue) * len(queue.lines()) for queue in broker.all_queues())
    usages = [queue.usage() for queue in census.with_state]
    size += sum(each.state_bytes - each.id_bytes for each in usages)
    assert measure_usage(broker, 0).queues == size


def _check_categories(census, queues):
    expected = {}
    for queue in queues:
        expected.setdefault(properties_of(queue), []).append(queue.name)
        assert census.category_of(queue).key == properties_of(queue), queue.name
    assert set(census.categories.by_key) == set(expected)
    for key, category in census.categories.by_key.items():
        assert not category.names.sort_some(len(queues))
        assert category.names.names == sorted(expected[key])


def _check_rows(broker):
    """Assert that the rows copied from templates equal those that are read in full."""
    items = QUEUES.items(broker, list(broker.vhosts.values()))
    expected = [[column.getter(item) for column in QUEUES.columns.values()] for item in items]
    assert list(QUEUES.rows(broker, list(QUEUES.columns))) == expected


def _check_watch_lists(broker, served):
    watched = broker.context.census.watch_lists
    for queue in served:
        if queue not in watched.pending and not watched.variants_of(queue):
            assert not problems_of(broker, queue), queue.name
            assert broker.cluster is None or not is_unreplicated(queue), queue.name


def _check_metrics(broker):
    rows = [dict(zip(COLUMNS, row, strict=True)) for row in QUEUES.rows(broker, COLUMNS)]
    rows = [row for row in rows if row["state"] != "down"]
    totals = queue_totals(broker)
    for spec in QUEUE_METRIC_SPECS:
        values = [0, *(spec.value(row) or 0 for row in rows)]
        expected = max(values) if spec.name.startswith(AGE_METRIC_PREFIX) else sum(values)
        kept = spec.total(totals)
        assert kept == expected or kept == pytest.approx(expected, abs=1e-6), spec.name
