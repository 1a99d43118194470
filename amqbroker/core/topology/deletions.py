"""Deletions of queues, exchanges and virtual hosts that take several turns.

A job records its intent in the virtual host's definition before it removes anything. The journal
and the cluster keep definition changes in order, so a node that has any part of a deletion also has
the intent. A starting broker or a new controller finishes the deletion.

An older release keeps an intent but ignores it, so clients could put the object back into use. No
intent is therefore recorded while a cluster may have such a node.
"""

from itertools import islice
from typing import Final, final, override

from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.apply_config import is_configured_user
from amqbroker.core.definitions.parameters import forget_vhost
from amqbroker.core.topology.deletion_intents import DeletionIntents
from amqbroker.core.topology.deletion_jobs import (
    Deletion,
    DestinationDeletion,
    find_target,
)
from amqbroker.exchanges.base import Exchange
from amqbroker.runtime import log
from amqbroker.runtime.scheduler import (
    Budget,
)

# The kinds of journal records (policies and parameters) that are deleted with their virtual host.
RULE_RECORD_KINDS: Final = (
    encoding.POLICY_KIND,
    encoding.OPERATOR_POLICY_KIND,
    encoding.PARAMETER_KIND,
)
# The work units charged to the turn for deleting an exchange, without its bindings.
EXCHANGE_DELETION_COST: Final = 4


@final
class VhostDeletion(Deletion):
    """A job that deletes a virtual host with its connections, contents and permissions."""

    @override
    def exists(self) -> bool:
        return self.broker.vhosts.get(self.vhost.name) is self.vhost

    @override
    def delete_some(self, budget: Budget) -> None:
        intents = self.vhost.deletion_intents
        if not intents.includes_vhost:
            intents.includes_vhost = True
            self.vhost.store_definition()
        if self._close_connections(budget) and self._delete_topology(budget):
            self._delete_definitions()

    @override
    def describe(self) -> str:
        return f"vhost '{self.vhost.name}'"

    def _close_connections(self, budget: Budget) -> bool:
        """Close connections within the budget, and return whether none remain."""
        for client in self.broker.connections.all():
            if client.vhost is self.vhost:
                client.force_close(f"{self.describe()} is deleted")
                if budget.is_spent():
                    return False
        return True

    def _delete_topology(self, budget: Budget) -> bool:
        """Delete queues and exchanges within the budget, and return whether none remain."""
        vhost = self.vhost
        # Each deletion costs at least one unit, so the budget ends before these lists do.
        count_max = max(0, int(budget.limit - budget.used)) + 1
        for queue in list(islice(vhost.queues.values(), count_max)):
            if budget.is_spent() or vhost.unbind_queue_batch(queue, budget):
                return False
            self.broker.delete_queue(vhost, queue)
        # The predeclared exchanges go last and together, because other nodes still have clients.
        for exchange in list(islice(filter(_is_declared, vhost.exchanges.values()), count_max)):
            if budget.is_spent() or vhost.unbind_exchange_batch(exchange, budget):
                return False
            budget.charge(EXCHANGE_DELETION_COST + exchange.binding_count())
            vhost.remove_exchange(exchange)
        for exchange in list(vhost.exchanges.values()):
            vhost.remove_exchange(exchange)
        return True

    def _delete_definitions(self) -> None:
        broker, name = self.broker, self.vhost.name
        for user in broker.users.users.values():
            had_access = user.permissions.pop(name, None) is not None
            had_access = user.topic_permissions.pop(name, None) is not None or had_access
            if had_access and not is_configured_user(broker, user.name):
                value = encoding.user_value(user)
                broker.journal.define(encoding.user_key(user.name), value)
        encoded_name = encoding.encode_short_string(name)
        prefixes = tuple([kind + encoded_name for kind in RULE_RECORD_KINDS])
        for key in [key for key in broker.journal.definitions if key.startswith(prefixes)]:
            broker.journal.undefine(key)
        forget_vhost(broker, self.vhost)
        broker.events.emit("vhost.deleted", {"name": name})
        # The virtual host's own record goes last, because it holds the intent.
        broker.journal.undefine(encoding.vhost_key(name))


def resume_deletions(broker: Broker) -> None:
    """Continue the deletions of the previous controller in the following turns."""
    for job in _interrupted_deletions(broker):
        _log_resumption(job)
        job.begin()


def finish_deletions(broker: Broker, *, was_clean: bool) -> None:
    """Finish the deletions that a crash has interrupted, before a single broker accepts clients.

    A clean shutdown finishes all deletions. An intent that outlives one was therefore kept by an
    older release, and is dropped because the object may be in use again.
    """
    for job in _interrupted_deletions(broker):
        if was_clean:
            text = f"{job.describe()} is partly deleted, and is kept because it may be in use again"
            broker.log(log.WARNING, text, vhost=job.vhost.name)
            job.vhost.deletion_intents = DeletionIntents()
            job.vhost.store_definition()
            continue
        _log_resumption(job)
        while job.exists():
            broker.budget.renew()
            job.delete_some(broker.budget)


def _interrupted_deletions(broker: Broker) -> list[Deletion]:
    """Return a job for each intent, and drop the intents whose objects are already gone."""
    jobs: list[Deletion] = []
    for vhost in broker.vhosts.values():
        for destination in list(vhost.deletion_intents.targets):
            target = find_target(vhost, destination)
            if target is None:
                vhost.drop_intent(destination)
            else:
                jobs.append(DestinationDeletion(broker, vhost, target))
        if vhost.deletion_intents.includes_vhost:
            jobs.append(VhostDeletion(broker, vhost))
    return jobs


def _log_resumption(job: Deletion) -> None:
    text = f"finishing the interrupted deletion of {job.describe()}"
    job.broker.log(log.INFO, text, vhost=job.vhost.name)


def _is_declared(exchange: Exchange) -> bool:
    return exchange.name != "" and not exchange.name.startswith("amq.")
