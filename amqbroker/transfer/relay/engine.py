"""Decides which links run on this node, and schedules them.

Every node derives the same links from the definitions, and no election is needed: the leader of a
link's local queue runs it, and the controller runs the links that have no local queue. After a
failover, two nodes may briefly run the same link. They are then competing consumers, which loses
nothing. The controller also runs the links that save their progress (progress.py).
"""

import math
from collections.abc import Sequence
from itertools import islice
from typing import Final, final

from msgspec.structs import replace

from amqbroker.auth.users import LINK_USER
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.parameters import remove_parameter
from amqbroker.queues.queue import Queue
from amqbroker.runtime import log
from amqbroker.sessions.client import Client
from amqbroker.transfer.link_ends import hand_over_queue
from amqbroker.transfer.relay.connection import LinkConnection
from amqbroker.transfer.relay.ends import Transports
from amqbroker.transfer.relay.link import Link, Phase
from amqbroker.transfer.relay.local import Disconnect
from amqbroker.transfer.relay.progress import saved_progress
from amqbroker.transfer.relay.rights import LinkAuthenticator
from amqbroker.transfer.relay.scan import DefinitionScan
from amqbroker.transfer.relay.spec import (
    LinkId,
    LinkProvider,
    LinkSpec,
    has_older_nodes,
    local_queue,
)
from amqbroker.transfer.relay.status import PAUSED, LinkStatus, idle_status
from amqbroker.transfer.relay.stream_detection import reads_local_stream

# The interval at which links check their timeouts, and at which changes of leadership are noticed.
TICK_S: Final = 0.5
# A node that is cut off for this long closes its links, because other nodes take them over.
CUT_OFF_PATIENCE_S: Final = 1.0
# The minimum interval between two scans of the definitions that are caused by topology changes. It
# grows with the number of queues, exchanges and links, so that scanning takes a bounded share of
# the CPU time.
SCAN_PAUSE_S: Final = 0.02
SCAN_PAUSE_PER_OBJECT_S: Final = 50e-6
SCAN_PAUSE_PER_LINK_S: Final = 500e-6
# The work of deriving, creating, ticking or running a link.
LINK_COST: Final = 16
# With more links than one turn can derive, changes of parameters and policies share a scan as well.
# Otherwise, adding links one by one would cost the square of their number.
CHANGE_PAUSE_PER_LINK_S: Final = 100e-6


@final
class Relay:
    """The link engine of one node."""

    def __init__(
        self, broker: Broker, providers: Sequence[LinkProvider], disconnect: Disconnect
    ) -> None:
        # Whether there are any parameters or links. If not, the node need not call the engine.
        self.is_active = False
        # The time at which `run_turn` must be called even if no input arrives.
        self.deadline = 0.0
        # The links that follow the demand or the room of a local queue, by the queue's id.
        self.watchers: dict[int, list[Link]] = {}
        self._broker = broker
        self._providers = providers
        self._transports = Transports(broker, disconnect)
        self._specs: dict[LinkId, LinkSpec] = {}
        self._links: dict[LinkId, Link] = {}
        # The last status of each link that was paused here. It has the final counts.
        self._paused: dict[LinkId, LinkStatus] = {}
        # The results of `LinkSpec.clean_up_before` that have yet to run, oldest first.
        self._clean_ups: dict[LinkId, list[LinkSpec]] = {}
        self._awake: dict[Link, None] = {}
        # The routing version at the last scan, for each virtual host that has parameters.
        self._versions: dict[str, int] = {}
        self._parameter_count = 0
        self._needs_scan = False
        self._scan: DefinitionScan | None = None
        self._scan_slice = 0
        # The earliest times for a scan after a change of the topology, and of the definitions.
        self._next_scan_at = self._next_change_scan_at = 0.0
        self._has_unstarted_links = False
        self._next_tick_at = 0.0
        # The links that the current tick has not reached yet.
        self._unticked: list[Link] = []
        self._cut_off_since = math.inf
        self._is_shutting_down = False
        broker.authenticators.add(LINK_USER, LinkAuthenticator())
        self._warn_about_legacy_parameters()

    # Operations.

    def specs(self, vhost: str = "", component: str = "") -> list[LinkSpec]:
        """Return the cluster's links sorted by id, or only those of a virtual host or component."""
        providers = [each for each in self._providers if component in ("", *each.components)]
        scan = DefinitionScan(self._broker, providers, vhost)
        scan.advance()
        return scan.specs()

    def certificate_files(self) -> dict[str, bool]:
        """Map each certificate file of the cluster's links to whether it lists trusted CAs."""
        files: dict[str, bool] = {}
        for spec in self._specs.values():
            for uri in spec.source.uris + spec.destination.uris:
                if uri.tls is not None and uri.tls.verifies_peer and uri.tls.ca_file:
                    files.setdefault(uri.tls.ca_file, True)
                if uri.tls is not None and uri.tls.certificate_file:
                    files[uri.tls.certificate_file] = False
        return files

    def statuses(self, specs: list[LinkSpec] | None = None) -> list[LinkStatus]:
        """Return the status of the links that run on this node with their current settings, and
        of the links that were paused here. `specs` limits them to the result of `specs()`.
        """
        current = {spec.id: spec for spec in (self.specs() if specs is None else specs)}
        paused = [each for each in self._paused.values() if each.spec == current.get(each.spec.id)]
        for link_id, link in self._links.items():
            spec = current.get(link_id)
            if spec is not None and spec.is_paused and not link.spec.is_paused:
                last = link.status()
                reason = f"finishing {last.pending} messages in flight"
                paused.append(replace(last, spec=spec, state=PAUSED, reason=reason))
        return paused + [
            link.status()
            for link in self._links.values()
            if link.spec == current.get(link.spec.id) and self._runs_on_this_node(link.spec)
        ]

    def body_bytes(self) -> int:
        """Return the size of the bodies that the links keep in memory until they are confirmed."""
        return sum(link.body_bytes() for link in self._links.values())

    def idle_status(self, spec: LinkSpec) -> LinkStatus:
        """Return the status of a link that no node reports, with its saved progress."""
        saved = saved_progress(self._broker, spec)
        offset, remaining = saved.get("offset"), saved.get("remaining")
        return replace(
            idle_status(spec),
            offset=offset if isinstance(offset, int) else None,
            offset_checksum=str(saved.get("checksum", "")),
            remaining=remaining if isinstance(remaining, int) else None,
        )

    def node_for(self, spec: LinkSpec) -> str:
        """Return the id of the node that should run a link; "" if unknown or not in a cluster."""
        cluster = self._broker.cluster
        if cluster is None:
            return ""
        queue = local_queue(self._broker, spec.source) or local_queue(
            self._broker, spec.destination
        )
        reads_stream = spec.has_stream_offset or reads_local_stream(self._broker, spec)
        saves_progress = spec.is_temporary or (reads_stream and spec.progress_key)
        # All nodes must agree, and an older one leaves such a link to the queue's leader.
        saves_name = spec.may_generate_queue and not has_older_nodes(self._broker)
        is_controllers = saves_progress or saves_name
        return cluster.controller() if queue is None or is_controllers else queue.leader

    def restart(self, link_id: LinkId) -> bool:
        """Stop a link and start it again. Return False if it does not run on this node."""
        link = self._links.get(link_id)
        if link is not None:
            link.has_given_up = False
            link.stop()
            link.wake()
        return link is not None

    def shut_down(self) -> None:
        """Stop all links gracefully, and start no new ones."""
        self._is_shutting_down = True
        self._place_links()

    def running_links(self) -> list[Link]:
        return list(self._links.values())

    def has_links(self) -> bool:
        """Return whether any link is running or still stopping on this node."""
        return bool(self._links)

    def abort(self) -> None:
        """Close the connections of all links immediately."""
        for link in self._links.values():
            link.abort()
            self._forget(link)
        self._links, self.watchers = {}, {}

    def take_connections(self) -> list[LinkConnection]:
        """Take the remote connections that the I/O layer has to open, flush, resume or close."""
        changed, self._transports.changed = self._transports.changed, {}
        return list(changed)

    # Methods called by the node.

    def on_definitions_changed(self) -> None:
        """Note that a parameter or a policy has changed."""
        self.is_active = self._needs_scan = True
        before = self._parameter_count
        self._parameter_count = sum(len(vhost.parameters) for vhost in self._broker.vhosts.values())
        if self._parameter_count <= before and self._has_many_links():
            self._stop_deleted_links()

    def on_client_output(self, clients: list[Client]) -> None:
        """Wake the links whose local ends are among the clients that have output."""
        local_clients = self._transports.local_clients
        for client in clients:
            if wake := local_clients.get(client.id):
                wake()

    def on_queues_served(self, queues: list[Queue]) -> None:
        """Wake the links that follow the demand of these queues."""
        for queue in queues:
            for link in self.watchers.get(queue.id, ()):
                link.wake()

    def has_work(self) -> bool:
        """Return whether another turn would make progress without new input."""
        if self._cut_off_since != math.inf:
            return False
        if self._scan is not None or self._has_unstarted_links or self._unticked:
            return True
        if any(is_durable() for is_durable in self._transports.saving.values()):
            return True
        return bool(self._awake) or any(local.can_write() for local in self._transports.stalled)

    def run_turn(self) -> None:
        """Start and stop links as needed, and run those that have pending work."""
        broker = self._broker
        now = broker.now
        if broker.cluster is not None and broker.cluster.is_cut_off():
            self._wait_while_cut_off(now)
            return
        self._cut_off_since = math.inf
        if self._scan is not None or (self._needs_scan and now >= self._next_change_scan_at):
            self._continue_scan(now)
        elif self._has_unstarted_links:
            self._place_links()
        if now >= self.deadline:
            self._on_deadline(now)
        if self._unticked:
            self._tick_links()
        if self._scan is None and self._has_topology_changed():
            self._continue_scan(now)
        if self._needs_scan and now < self._next_change_scan_at:
            self.deadline = min(self.deadline, self._next_change_scan_at)
        for local, wake in self._transports.stalled.items():
            if local.can_write():
                wake()
        for wake, is_durable in list(self._transports.saving.items()):
            if is_durable():
                del self._transports.saving[wake]
                wake()
        if self._awake:
            self._step_links()
        is_scanning = self._needs_scan or self._scan is not None
        has_links = self._links or self._clean_ups
        if not (self._versions or has_links or is_scanning or self._transports.changed):
            self.is_active = False

    def _wait_while_cut_off(self, now: float) -> None:
        self._cut_off_since = min(self._cut_off_since, now)
        self.deadline = now + TICK_S
        if now - self._cut_off_since >= CUT_OFF_PATIENCE_S or self._is_shutting_down:
            self.abort()

    def _on_deadline(self, now: float) -> None:
        if now >= self._next_tick_at and not self._unticked:
            self._next_tick_at = now + TICK_S
            self._place_links()
            self._unticked = list(self._links.values())
        self.deadline = self._next_tick_at
        for link in self._links.values():
            if now >= link.deadline:
                link.wake()
            else:
                self.deadline = min(self.deadline, link.deadline)

    def _take(self, link_count: int) -> int:
        """Return how many links one activity may handle. Each has a share, so none can starve."""
        return self._broker.budget.take_share(link_count, LINK_COST)

    def _has_many_links(self) -> bool:
        return len(self._specs) > self._broker.budget.share(LINK_COST)

    def _tick_links(self) -> None:
        count = self._take(len(self._unticked))
        links, self._unticked = self._unticked[:count], self._unticked[count:]
        for link in links:
            link.tick(TICK_S)

    def _step_links(self) -> None:
        links = list(islice(self._awake, self._take(len(self._awake))))
        for link in links:
            del self._awake[link]
        has_finished_links = False
        for link in links:
            if link.phase != Phase.FINISHED:
                link.step()
                self.deadline = min(self.deadline, link.deadline)
            has_finished_links = has_finished_links or link.phase == Phase.FINISHED
        if has_finished_links:
            self._place_links()

    def _wake(self, link: Link) -> None:
        self._awake[link] = None

    def _forget(self, link: Link) -> None:
        link.wake.detach()
        self._awake.pop(link, None)

    # Deciding which links run here.

    def _has_topology_changed(self) -> bool:
        vhosts = self._broker.vhosts
        for name, version in self._versions.items():
            if name not in vhosts or vhosts[name].routing_version != version:
                if self._broker.now >= self._next_scan_at:
                    return True
                self.deadline = min(self.deadline, self._next_scan_at)
        return False

    def _continue_scan(self, now: float) -> None:
        """Derive more links from the definitions, and apply the result once it is complete."""
        scan, self._scan = self._scan, None
        if scan is None:
            self._scan_slice = self._broker.budget.share(LINK_COST)
        elif scan.is_outdated():
            # Start again with larger steps, so that constant changes cannot starve the scan.
            scan, self._scan_slice = None, 2 * self._scan_slice
        scan = scan or DefinitionScan(self._broker, self._providers)
        # While a policy is being applied, links would seem to be missing and be cleaned up.
        self._needs_scan = any(vhost.policy_changes for vhost in scan.vhosts)
        if self._needs_scan:
            return
        if scan.advance(self._scan_slice):
            self._apply_scan(scan, now)
        else:
            self._scan = scan

    def _apply_scan(self, scan: DefinitionScan, now: float) -> None:
        before, self._versions = self._versions, scan.versions
        former, self._specs = self._specs, {spec.id: spec for spec in scan.specs()}
        for link_id, spec in former.items():
            self._plan_clean_up(spec, self._specs.get(link_id))
        self._paused = {
            key: last for key, last in self._paused.items() if last.spec == self._specs.get(key)
        }
        object_count = sum(len(vhost.queues) + len(vhost.exchanges) for vhost in scan.vhosts)
        pause_s = object_count * SCAN_PAUSE_PER_OBJECT_S + len(self._specs) * SCAN_PAUSE_PER_LINK_S
        self._next_scan_at = now + SCAN_PAUSE_S + pause_s
        if self._has_many_links():
            self._next_change_scan_at = now + len(self._specs) * CHANGE_PAUSE_PER_LINK_S
        self._place_links()
        for link_id, link in self._links.items():
            if before.get(link_id.vhost) != self._versions.get(link_id.vhost):
                link.on_topology_changed()

    def _stop_deleted_links(self) -> None:
        """Stop the links whose parameters are gone, without waiting for the next scan."""
        for link_id, link in self._links.items():
            vhost = self._broker.vhosts.get(link_id.vhost)
            if vhost is not None and link.spec.parameter not in vhost.parameters:
                if (spec := self._specs.pop(link_id, None)) is not None:
                    self._plan_clean_up(spec, None)
                link.stop(is_removed=True)

    def _plan_clean_up(self, spec: LinkSpec, successor: LinkSpec | None) -> None:
        clean_up = None if successor is spec else spec.clean_up_before(successor)
        cluster = self._broker.cluster
        if clean_up is not None and (cluster is None or self.node_for(spec) == cluster.node_id):
            self._clean_ups.setdefault(spec.id, []).append(clean_up)

    def _start_clean_ups(self) -> None:
        due = [link_id for link_id in self._clean_ups if link_id not in self._links]
        for link_id in due[: self._take(len(due))]:
            spec = self._clean_ups[link_id].pop(0)
            if not self._clean_ups[link_id]:
                del self._clean_ups[link_id]
            self._links[link_id] = Link(self._transports, spec, self._wake)
            self._links[link_id].stop(is_removed=True)

    def _place_links(self) -> None:
        """Stop the links that should not run here, and start those that should."""
        for link_id, link in list(self._links.items()):
            spec = self._specs.get(link_id)
            is_wanted = spec == link.spec and self._runs_on_this_node(link.spec)
            if link.phase != Phase.FINISHED:
                if not is_wanted:
                    is_paused = spec is not None and spec.is_paused and not self._is_shutting_down
                    is_removed = spec is None or not link.spec.is_continued_by(spec)
                    link.stop(is_removed=is_removed, is_paused=is_paused)
            elif not (is_wanted and link.has_given_up):
                del self._links[link_id]
                self._forget(link)
                if spec and spec.is_paused and not link.spec.is_paused:
                    last = link.status()
                    self._paused[link_id] = replace(
                        idle_status(spec),
                        forwarded=last.forwarded,
                        remaining=last.remaining,
                        offset=last.offset,
                        offset_checksum=last.offset_checksum,
                    )
                if is_wanted and link.has_reached_limit():
                    self._delete(link.spec)
        if self._clean_ups:
            self._start_clean_ups()
        self.watchers = {}
        unstarted = [
            spec
            for link_id, spec in self._specs.items()
            if link_id not in self._links
            and link_id not in self._clean_ups
            and self._runs_on_this_node(spec)
        ]
        count = self._take(len(unstarted))
        self._has_unstarted_links = len(unstarted) > count
        for spec in unstarted[:count]:
            self._links[spec.id] = Link(self._transports, spec, self._wake)
            self._links[spec.id].wake()
        for link in self._links.values():
            is_watching = link.driver.follows_demand or link.intake.watches_room()
            if is_watching and (queue := local_queue(self._broker, link.spec.destination)):
                self.watchers.setdefault(queue.id, []).append(link)

    def _runs_on_this_node(self, spec: LinkSpec) -> bool:
        cluster = self._broker.cluster
        if spec.is_paused or spec.error or self._is_shutting_down:
            return False
        return cluster is None or self.node_for(spec) == cluster.node_id

    def _delete(self, spec: LinkSpec) -> None:
        """Remove the parameter of a link that has moved all its messages."""
        broker = self._broker
        del self._specs[spec.id]
        vhost = broker.vhosts.get(spec.id.vhost)
        if vhost is not None and any(
            provider.link_of(vhost, *spec.parameter) == spec for provider in self._providers
        ):
            hand_over_queue(broker, vhost, *spec.parameter, None)
            remove_parameter(broker, vhost, *spec.parameter)
            self._plan_clean_up(spec, None)
            broker.log(log.INFO, f"{spec.id} has moved its messages and is deleted")

    def _warn_about_legacy_parameters(self) -> None:
        components = [name for provider in self._providers for name in provider.components]
        for vhost in self._broker.vhosts.values():
            for (component, name), parameter in vhost.parameters.items():
                if parameter.is_legacy and component in components:
                    self._broker.log(
                        log.WARNING,
                        f"{component} '{name}' in vhost '{vhost.name}' is paused, because it was "
                        "stored at a time when it could not run. `amqbroker ctl resume_link` "
                        "starts it",
                    )
