"""Arguments and policies for delayed retries."""

from amqbroker.core.definitions.policy_changes import set_policy
from amqbroker.queues.rules.policies import ALL, Policy
from tests.queues.waiting.groups import publish

WAITING = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 1000}


def policy(node, **settings):
    """Set the policy `p`, which matches every queue."""
    definition = {name.replace("_", "-"): value for name, value in settings.items()}
    set_policy(node.broker, node.vhost(), Policy("p", "", ALL, 0, definition), False)
    node.run()


RETRIES = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000}


def fail_all(ch, worker, *names):
    """Publish messages, and requeue those that the worker receives."""
    publish(ch, *names)
    worker.consume("q", "c")
    worker.cancel("c")
    worker.nack(0, multiple=True)


def consumer(node):
    worker = node.channel()
    worker.consume("q")
    return worker
