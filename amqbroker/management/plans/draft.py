"""A scratch broker, on which commands run without any effect on the real one.

A draft has no messages, clients or files. Copying 100,000 queues would take seconds, so it has only
the objects that its commands name, and those that could be deleted along with them.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from random import Random
from typing import Any, Final, final

from amqbroker.auth.users import UserStore
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.decoding import read_user, read_vhost
from amqbroker.core.names import strip_line_ends
from amqbroker.core.topology.deletions import VhostDeletion
from amqbroker.core.topology.partitions import partition_names
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination, Exchange, Table
from amqbroker.exchanges.consistent_hash import PARTITIONS, PARTITIONS_MAX
from amqbroker.exchanges.registry import make_exchange
from amqbroker.management.link_index import Link, link_index_of
from amqbroker.sessions.registry import SessionRegistry
from amqbroker.store.journal.journal import Journal
from amqbroker.transfer.shovels.own_queue import SHOVEL
from amqbroker.wire.tables import decode_table

# The arguments of commands, and the fields of definitions, that may name a queue or an exchange.
NAME_FIELDS: Final = ("name", "source", "destination")


@final
class Copies:
    """The queues, exchanges and bindings that were copied from one virtual host."""

    def __init__(self) -> None:
        self.objects: dict[Destination, None] = {}
        self.queue_count = 0
        # Each with the name of its source.
        self.bindings: list[tuple[str, Binding]] = []


@final
class Draft:
    """`broker` is the scratch broker. Call `include` for all commands before one runs."""

    def __init__(self, real: Broker, random: Random) -> None:
        self.real = real
        journal = Journal()
        journal.broken = True  # A broken journal keeps no records.
        users = UserStore([], real.config.loopback_users)
        self.broker = Broker(
            real.config, real.handshake_offer, users, journal, random, SessionRegistry()
        )
        self.broker.now = real.now
        self.broker.authenticators = real.authenticators
        self.broker.global_parameters.update(real.global_parameters)
        self.links = self.broker.links = link_index_of(real).copy()
        self.copies: defaultdict[str, Copies] = defaultdict(Copies)
        self._included: set[tuple[str, Destination, bool]] = set()

    def include(self, command: str, arguments: Mapping[str, Any]) -> Iterator[None]:
        """Copy the objects that a command may read or change."""
        name, vhost = arguments.get("name"), arguments.get("vhost")
        if "value" in arguments or "author" in arguments:
            # A link may name any virtual host.
            for each in list(self.real.vhosts):
                self.include_vhost(each)
                yield None
        if command == "delete_vhost" and name in self.real.vhosts:
            for _, link in list(self.real.vhosts[name].parameters):
                yield from self._include_own_queues(name, link)
            for user in list(self.real.users.users.values()):
                if name in user.permissions or name in user.topic_permissions:
                    self._include_user(user.name)
                yield None
        yield from self._include_named(arguments, vhost, command == "delete_exchange")
        for entries in arguments.get("definitions", {}).values():
            for entry in entries if isinstance(entries, list) else ():
                if isinstance(entry, dict):
                    yield from self._include_named(entry, vhost or entry.get("vhost"), False)

    def _include_named(
        self, fields: Mapping[str, Any], vhost: object, is_deletion: bool
    ) -> Iterator[None]:
        """Copy whatever has one of the names in `fields`. A needless copy does no harm."""
        for each in (fields.get("name"), fields.get("user"), fields.get("author"), vhost):
            if isinstance(each, str):
                self._include_user(each)
                self.include_vhost(each)
                yield None
        if not isinstance(vhost, str) or vhost not in self.broker.vhosts:
            return
        if isinstance(link := fields.get("name"), str):
            yield from self._include_own_queues(vhost, link)
        names = [strip_line_ends(x) for x in map(fields.get, NAME_FIELDS) if isinstance(x, str)]
        table = fields.get("arguments")
        if names and isinstance(table, dict) and isinstance(count := table.get(PARTITIONS), int):
            names += [f"{names[0]}-{number}" for number in range(min(count, PARTITIONS_MAX))]
        wanted = [Destination(kind, name) for name in names for kind in (QUEUE, EXCHANGE)]
        yield from self._include_topology(vhost, wanted, is_deletion)

    def _include_own_queues(self, vhost: str, link: str) -> Iterator[None]:
        for each in self.links.own_queues(Link(vhost, SHOVEL, link)):
            if each.vhost in self.real.vhosts:
                self.include_vhost(each.vhost)
                yield from self._include_topology(
                    each.vhost, [Destination(QUEUE, each.name)], False
                )

    def _include_user(self, name: str) -> None:
        user = self.real.users.get(name)
        if user is not None and self.broker.users.get(name) is None:
            table: Table = dict(decode_table(encoding.user_value(user), 0))
            self.broker.users.put(read_user(self.broker, name, table))

    def include_vhost(self, name: str) -> None:
        real = self.real.vhosts.get(name)
        if real is None or name in self.broker.vhosts:
            return
        copy = self.broker.vhosts[name] = VirtualHost(name, None)
        read_vhost(self.broker, copy, dict(decode_table(encoding.vhost_value(real), 0)))
        # Commands replace policies and parameters instead of changing them, so they are shared.
        copy.parameters.update(real.parameters)
        for policy in reversed(real.policies.ranked()):
            copy.policies.put(policy)
        for policy in reversed(real.operator_policies.ranked()):
            copy.operator_policies.put(policy)

    def _include_topology(
        self, vhost: str, wanted: list[Destination], is_deletion: bool
    ) -> Iterator[None]:
        """Copy queues and exchanges with the bindings to them, and the sources of those."""
        real, copy = self.real.vhosts.get(vhost), self.broker.vhosts[vhost]
        pending = [(each, is_deletion) for each in wanted]
        while pending and real is not None:
            target, may_go = pending.pop()
            if not real.has_destination(target) or (vhost, target, may_go) in self._included:
                continue
            self._included.add((vhost, target, may_go))
            bindings = real.bindings_to(target)
            sources = {name: real.exchanges[name] for name, _ in bindings}
            pending += [(Destination(EXCHANGE, name), False) for name in sources]
            if target.kind == QUEUE:
                self._copy_queue(real, copy, target.name)
            else:
                exchange = sources[target.name] = real.exchanges[target.name]
                self._copy_exchange(copy, exchange)
                if may_go or exchange.auto_delete:
                    bindings += [(exchange.name, each) for each in exchange.bindings()]
                partitions = partition_names(exchange)
                pending += [(Destination(QUEUE, name), False) for name in partitions]
            yield None
            for name, binding in bindings:
                end = Destination(binding.destination.kind, binding.destination.name)
                source = self._copy_exchange(copy, sources[name])
                if source.find(end, binding.key, binding.arguments) is None:
                    copy.restore_binding(name, Binding(end, binding.key, binding.arguments))
                    self.copies[vhost].bindings.append((name, binding))
                yield None

    def _copy_queue(self, real: VirtualHost, copy: VirtualHost, name: str) -> None:
        if name not in copy.queues:
            old = real.queues[name]
            flags = old.durable, old.auto_delete, old.owner
            new, _ = self.broker.create_queue(copy, name, *flags, old.arguments, "", False)
            new.set_settings(old.settings())
            self.copies[real.name].objects[Destination(QUEUE, name)] = None
            self.copies[real.name].queue_count += 1

    def _copy_exchange(self, vhost: VirtualHost, old: Exchange) -> Exchange:
        if old.name not in vhost.exchanges:
            flags = old.durable, old.auto_delete, old.internal
            vhost.add_exchange(make_exchange(old.name, old.type_name, *flags, old.arguments))
            self.copies[vhost.name].objects[Destination(EXCHANGE, old.name)] = None
        return vhost.exchanges[old.name]

    def newest_queue(self, vhost: VirtualHost) -> str:
        """Return the name of the last queue that a command has created, or ""."""
        name = next(reversed(vhost.queues), "")
        return "" if Destination(QUEUE, name) in self.copies[vhost.name].objects else name

    def missing_queue_count(self, vhost: VirtualHost) -> int:
        """Return the number of a virtual host's queues that were not copied."""
        real = self.real.vhosts.get(vhost.name)
        return 0 if real is None else len(real.queues) - self.copies[vhost.name].queue_count

    def release(self) -> Iterator[None]:
        """Free the copies piece by piece. Only the deletion of a queue breaks its cycles."""
        broker = self.broker
        while self._included:
            self._included.pop()
            yield None
        for each in self.copies.values():
            while each.bindings:
                each.bindings.pop()
                yield None
        for vhost in list(broker.vhosts.values()):
            VhostDeletion(broker, vhost).start()
            yield from self.run_jobs()
        yield from self.run_jobs()
        broker.users.users.clear()

    def run_jobs(self) -> Iterator[None]:
        """Finish the work that the commands have left for later turns."""
        while True:
            self.broker.context.log_lines.clear()
            self.broker.scheduler.run()
            yield None
            if not self.broker.scheduler.has_work():
                return
