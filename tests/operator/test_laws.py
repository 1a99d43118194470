"""Every command keeps the six laws, on one node and in a cluster."""

from contextlib import closing

import pytest

from amqbroker.api.routes import ROUTES
from amqbroker.cli import rabbitmqadmin
from amqbroker.cli.ctl.group import ctl
from amqbroker.cli.rabbitmq.tool import rabbitmqctl
from tests.operator import aftermath, rules
from tests.operator.run import run
from tests.operator.world import World
from tests.support.cases import nightly_after


def check(seed, steps, is_cluster=False):
    found = [str(each) for each in run(seed, steps, is_cluster)]
    assert not found, "\n".join(found)


def test_each_command_and_each_request_has_a_rule():
    with closing(World(is_cluster=True)) as world:
        registered = world.entry.environment.commands.names()
    assert {*registered, *ctl.commands, *rabbitmqctl.commands} == set(rules.COMMANDS)
    handlers = {route.handler.__name__ for route in ROUTES if route.method != "GET"}
    assert handlers == set(rules.HANDLERS)
    # The round trips export and import, and the lists need no rules of their own.
    verbs = {words.split()[0] for words in rules.RABBITMQADMIN} | {"export", "import", "list"}
    assert verbs == set(rabbitmqadmin.COMMANDS)


def test_a_sample_of_commands():
    check(seed=1, steps=80)


@pytest.mark.long
def test_each_command_once():
    check(seed=1, steps=None)


@pytest.mark.long
@nightly_after(1, "seed", range(2, 5))
def test_random_commands_in_a_cluster(seed):
    check(seed, steps=120 if seed == 2 else 400, is_cluster=True)


@pytest.mark.long
@nightly_after(1, "seed", range(1, 5))
def test_a_plan_equals_the_losses_at_rest(seed):
    found = [str(each) for each in aftermath.run(seed, 20 if seed == 1 else 100)]
    assert not found, "\n".join(found)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(5, 10))
def test_many_random_commands(seed):
    check(seed, steps=600)
