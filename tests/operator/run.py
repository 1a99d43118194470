"""One seeded run of the operator."""

import logging
from contextlib import closing, contextmanager
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.operator import rules
from tests.operator.laws import violations
from tests.operator.operations import Operations
from tests.operator.round_trips import RoundTrips
from tests.operator.values import Values
from tests.operator.world import World

# Commands use up messages and objects, so the broker is stocked again after this many.
STEPS_PER_STOCK = 40
ROUND_TRIP_SHARE = 0.2
WEIGHTS = {rules.LOOKS: 1, rules.CHANGES: 2, rules.TAKES: 25}
DEFAULT_WEIGHT = 4


class Violation(NamedTuple):
    law: int
    operation: str
    text: str
    step: int
    call: str

    def __str__(self):
        text = f"law {self.law}, step {self.step}, {self.operation}: {self.text}"
        return f"{text[:900]}\n    {self.call[:600]}".encode(errors="backslashreplace").decode()


class _Errors(logging.Handler):
    """Collects the exceptions that the broker logs."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.texts = []

    def emit(self, record):
        if record.exc_info:
            self.texts.append(f"the broker logged {record.exc_info[1]!r}")


@contextmanager
def logged_exceptions():
    """Yield a list that receives a text for each exception that the broker logs."""
    errors, logger = _Errors(), logging.getLogger("amqbroker")
    logger.addHandler(errors)
    try:
        yield errors.texts
    finally:
        logger.removeHandler(errors)


def run(seed, steps, is_cluster=False):
    """Yield the violations of a run. With `steps` None, run each operation once."""
    with (
        logged_exceptions() as errors,
        closing(World(is_cluster)) as world,
        TemporaryDirectory() as folder,
    ):
        yield from _run(world, Random(seed), steps, folder, errors)


def _run(world, random, steps, folder, errors):
    operations = Operations(world, Values(random), folder).all
    trips = RoundTrips(world, random, folder)
    if steps is None:
        labels = random.sample([*operations, *trips.all], len(operations) + len(trips.all))
    else:
        weights = [WEIGHTS.get(rule.effect, DEFAULT_WEIGHT) for rule, _ in operations.values()]
        labels = [
            random.choice(list(trips.all)) if random.random() < ROUND_TRIP_SHARE else label
            for label in random.choices(list(operations), weights, k=steps)
        ]
    for step, label in enumerate(labels):
        if step % STEPS_PER_STOCK == 0:
            world.stock()
            before = world.snapshot()
        if label in trips.all:
            found, text = list(trips.all[label](before)), trips.text
            after = world.snapshot()
        else:
            call = operations[label][1]()
            after = world.snapshot()
            found, text = list(violations(world, call, before, after)), call.text
        logging.getLogger(__name__).debug("%d %s %.300s", step, label, text)
        found += [(4, errors.pop()) for _ in range(len(errors))]
        yield from (Violation(law, label, why, step, text) for law, why in found)
        before = after
