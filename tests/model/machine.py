"""Generate and play a run: declare all queues, then take random steps.

Each step has its own seed, so a failing run can be replayed with some steps removed. The last
digit of a run's seed selects its subject: queues, queues with link ids, or a stream. Two
seeds in twenty have dead-letter routes as their subject instead.
"""

import traceback
from dataclasses import dataclass
from random import Random

from tests.model import clients, dead_letter_run, operators, stream_run
from tests.model.buckets import UndecidableError
from tests.model.cluster import maintenance as planned
from tests.model.cluster import run as cluster_run
from tests.model.rules import (
    JITTER,
    LONG_RETRIES,
    QUEUES,
    RATE_FEATURES,
    SCHEDULE,
    STRICT_PRIORITIES,
    UNTIL_FINISHED,
)
from tests.model.run import Run

STEPS_A_RUN = 100
# These remainders by 7 add rate limits to a run with queues, whatever else its seed selects.
RATE_REMAINDERS = (3, 6)
# These remainders by 11 add long retry delays, and more restarts.
LONG_RETRY_REMAINDERS = (7, 10)
# These remainders by 13 add scheduled messages.
SCHEDULE_REMAINDERS = (4, 11)
# With these, most of them have the header that only quorum queues obey.
DELIVERY_TIME_REMAINDERS = (6, 8)
# So do these remainders by 17, with limits, and with half of the messages as Celery tasks.
TASK_REMAINDERS = (0, 5, 9)
LINK_ID_DIGITS, STREAM_DIGITS = (3, 4), (5, 6)
DEAD_LETTER_REMAINDERS = (8, 9)
# In these runs, the operator also counts, deletes and releases selected messages.
SEARCH_REMAINDERS = (3, 12, 13, 14)
# In these runs, retries may have jitter, and quorum queues strict priorities.
JITTER_AND_PRIORITY_REMAINDERS = (3, 12, 14)
JITTER_AND_PRIORITIES = ("retries", JITTER, "quorum", STRICT_PRIORITIES)
# In these runs, most queues hold deduplication ids until their messages are finished.
UNIQUE_REMAINDERS = (12, 13)
# In a cluster, these seeds also mirror the non-durable queues.
MIRROR_REMAINDERS = (15, 16, 17)
OPENING = [clients.select, clients.publish, clients.consume, clients.publish, clients.open_channel]
# Relative frequencies of the steps after the opening.
WEIGHTS = {
    clients.open_channel: 2,
    clients.close_channel: 2,
    clients.close_connection: 1,
    clients.declare: 4,
    clients.purge: 1,
    clients.delete: 1,
    clients.publish: 16,
    clients.select: 2,
    clients.commit: 6,
    clients.qos: 1,
    clients.consume: 6,
    clients.cancel: 2,
    clients.get: 6,
    clients.settle: 24,
    clients.recover: 1,
    operators.wait: 6,
    operators.restart: 1,
    operators.pause: 2,
    operators.change_queue: 3,
    operators.change_policy: 3,
    operators.export_and_import: 0.5,
    operators.retry_now: 1,
    operators.get: 2,
    operators.move: 5,
}
SEARCH_WEIGHTS = {operators.count_matches: 3, operators.delete: 5, operators.deliver_now: 3}


@dataclass
class Outcome:
    """The numbers of the steps played, their trace, and the finding that ended the run, if any.

    `early_end` is the reason why the model could not judge the remaining steps.
    """

    steps: list[int]
    story: list[str]
    finding: str = ""
    early_end: str = ""

    def __str__(self):
        return "\n".join([*self.story, self.finding])


def play(seed, steps=range(STEPS_A_RUN), *, cluster=False, maintenance=False, quick=False):
    """Play the given steps of the run with this seed. On a cluster, the subject is always
    queues.
    """
    if maintenance:
        run, declare = planned.MaintenanceRun(Random(seed)), cluster_run.declare_all
        opening, weights = OPENING, WEIGHTS | cluster_run.WEIGHTS | planned.WEIGHTS
        if seed % 17 in TASK_REMAINDERS:
            _add_tasks(run, "length")
            weights = weights | {operators.deliver_now: 8}
    elif not cluster and seed % 20 in DEAD_LETTER_REMAINDERS:
        run, declare = dead_letter_run.DeadLetterRun(Random(seed)), dead_letter_run.declare_all
        opening, weights = dead_letter_run.OPENING, dead_letter_run.WEIGHTS
    elif not cluster and seed % 10 in STREAM_DIGITS:
        run, declare = stream_run.StreamRun(Random(seed)), stream_run.declare
        opening, weights = stream_run.OPENING, stream_run.WEIGHTS
    else:
        extras = JITTER_AND_PRIORITIES if seed % 20 in JITTER_AND_PRIORITY_REMAINDERS else ()
        extras += (UNTIL_FINISHED,) if seed % 20 in UNIQUE_REMAINDERS else ()
        kind = cluster_run.ClusterRun if cluster else Run
        run = kind(Random(seed), has_link_ids=seed % 10 in LINK_ID_DIGITS, extras=extras)
        declare = cluster_run.declare_all if cluster else _declare_queues
        opening, weights = OPENING, WEIGHTS | (cluster_run.WEIGHTS if cluster else {})
        if seed % 20 in SEARCH_REMAINDERS:
            weights = weights | SEARCH_WEIGHTS
        if seed % 7 in RATE_REMAINDERS:
            run.features += RATE_FEATURES
            weights = weights | {operators.wait: 14}
        if seed % 11 in LONG_RETRY_REMAINDERS:
            run.features.append(LONG_RETRIES)
            weights = weights | {operators.restart: 4 * weights[operators.restart]}
        if seed % 17 in TASK_REMAINDERS:
            _add_tasks(run, "length", "ttl")
        elif seed % 13 in SCHEDULE_REMAINDERS:
            run.features.append(SCHEDULE)
        elif seed % 13 in DELIVERY_TIME_REMAINDERS:
            run.has_delivery_times = True
            run.features += [SCHEDULE, "quorum", "quorum"]
        if SCHEDULE in run.features:
            weights = weights | SEARCH_WEIGHTS | {operators.restart: 2 * weights[operators.restart]}
    run.is_quick = quick
    outcome = Outcome([], run.story)
    try:
        if (cluster or maintenance) and seed % 20 in MIRROR_REMAINDERS:
            run.mirror_all()
        declare(run)
        for number in steps:
            outcome.steps.append(number)
            run.begin_step(f"{seed} {number}")
            (drawn,) = run.random.choices(list(weights), list(weights.values()))
            (opening[number] if number < len(opening) else drawn)(run)
    except UndecidableError as error:
        outcome.early_end = str(error)
        run.tell(f"the run ends, because {error}")
    except Exception as error:  # any exception in the node is a finding
        is_ours = isinstance(error, AssertionError) and "tests/model" in _origin(error)
        outcome.finding = str(error).split("\n")[0] if is_ours else ""
        outcome.finding = outcome.finding or traceback.format_exc()
    finally:
        run.node.close()
    return outcome


def _add_tasks(run, *limits):
    run.has_tasks = True
    # A feature that is listed twice is drawn more often.
    run.features += [SCHEDULE, SCHEDULE, *limits]


def _declare_queues(run):
    for name in QUEUES:
        clients.declare(run, name)


def _origin(error):
    return traceback.extract_tb(error.__traceback__)[-1].filename


def shorten(seed, outcome, **options):
    """Remove steps from a failing run for as long as it still fails."""
    for size in (8, 4, 2, 1):
        for end in range(len(outcome.steps) - 1, 0, -size):
            shorter = play(
                seed, outcome.steps[: max(0, end - size)] + outcome.steps[end:], **options
            )
            outcome = shorter if shorter.finding else outcome
    return outcome
