"""The phases of a run: faults under load, recovery, and the checks at rest."""

from random import Random
from unittest.mock import patch

from pamqp import frame

from amqbroker.transfer.relay.status import RUNNING
from tests.sim.features.queues import DEAD
from tests.sim.sites.clients import Publisher, Worker, properties_of
from tests.sim.sites.federation import Federation, Homes
from tests.sim.sites.ledger import Ledger
from tests.sim.sites.network import Sites
from tests.sim.sites.shovels import FailingDestinations, FailingSources, Shovels
from tests.support.cluster import at_rest
from tests.support.odd_headers import LATIN_1
from tests.support.peer import Message

KINDS = {
    "shovels": Shovels,
    "failing-destinations": FailingDestinations,
    "failing-sources": FailingSources,
    "federation": Federation,
    "homes": Homes,
}
# The time in which links must recover, and move a backlog through a short queue.
PATIENCE_S = 60.0


class Run:
    """One simulated run, determined by its kind and seed."""

    def __init__(self, name, seed):
        self.random = Random(f"{name} {seed}")
        self.sites = Sites(self.random)
        self.ledger = Ledger()
        # The number of messages that were read from each stream.
        self._offsets = {}
        self.scenario = KINDS[name](self)
        self.sites.rest(1.0)
        self.clients = [Publisher(self, site) for site in self.sites.both * 2]
        self.clients += self.scenario.clients

    def play(self):
        sites, scenario = self.sites, self.scenario
        sites.set_resting(False)
        for _ in range(scenario.rounds):
            self._step_through([site.faults.wait(0.7) for site in sites.both])
            count = self.random.randint(1, scenario.faults_at_once)
            self._step_through(map(self._soon, self.random.choices(scenario.faults(), k=count)))
            self._step_through([site.faults.recovery() for site in sites.both])
        for client in self.clients:
            client.close()
        sites.set_resting(True)
        sites.rest(1.0)
        scenario.after_faults()
        self._collect()
        self._probe()
        self.check_silence()
        scenario.check()
        self.ledger.check_order()
        self._await_reinstatements()
        for site in sites.both:
            at_rest.check_placements(site)
            at_rest.check_copies(site)

    def _await_reinstatements(self):
        """Wait for a node that was demoted while the other site was still recovering."""
        end = self.sites.now + PATIENCE_S
        while any(site.has_slow_disk() for site in self.sites.both):
            assert self.sites.now < end, "a node stays demoted without faults"
            self.sites.rest(5.0)
        # A node that was reinstated in the last step has yet to rejoin the in-sync sets.
        self.sites.rest(1.0)

    def _soon(self, fault):
        yield from self.sites.wait(self.random.random() * (self.scenario.faults_at_once - 1) / 2)
        yield from fault()

    def _step_through(self, scripts):
        """Take steps until all these generators have ended."""
        while scripts := [each for each in scripts if next(each, "ended") != "ended"]:
            self.sites.step()
            for client in self.clients:
                client.step()

    def _statuses(self):
        return [status for name in self.sites.sites for status in self.sites.statuses(name)]

    def _collect(self):
        """Drain the target queues until the links are idle and no confirmed message is missing."""
        end = self.sites.now + PATIENCE_S
        channels = {site: site.channel() for site in self.sites.both}
        targets = [target for route in self.scenario.routes for target in route.targets]
        while True:
            self.sites.rest(0.5)
            busy = [each for each in self._statuses() if each.state != RUNNING or each.pending]
            for site, name in (queue for target in targets for queue in target.queues):
                if name in site.administered.vhosts["/"].queues:
                    self.drain(channels[site], site, name)
            for site, channel in channels.items():
                if DEAD in site.queues:
                    self.ledger.dead_letters.update(channel.get_bodies(DEAD))
            missing = self.ledger.missing()
            if not (busy or missing):
                return
            if self.sites.now > end:
                assert not busy, f"{busy[0].spec.id} stays {busy[0].state}: {busy[0].reason}"
                route = self.ledger.published[missing[0]]
                raise AssertionError(f"{route.description}: confirmed and lost: {missing}")

    def drain(self, channel, site, name):
        """Take all messages from a target's queue, and record them."""
        queue = (site, name)
        if name in site.queues and site.queues[name].replication == "stream":
            self._read_stream(queue)
            return
        # Without consumers, even a copy that a failover has marked as redelivered is a duplicate.
        had_worker = any(isinstance(each, Worker) and each.queue == queue for each in self.clients)
        while (message := channel.get(name, no_ack=True)) is not None:
            is_repeat = had_worker and message.method.redelivered
            self.ledger.record(queue, message.body, is_repeat=is_repeat)

    def _read_stream(self, queue):
        site, name = queue
        channel = site.channel()
        channel.qos(10_000)
        channel.consume(name, arguments={"x-stream-offset": "first"})
        messages = [item for _, item in channel.peer.waiting() if isinstance(item, Message)]
        channel.peer.drop()
        for message in messages[self._offsets.get(queue, 0) :]:
            self.ledger.record(queue, message.body)
        self._offsets[queue] = len(messages)

    def _probe(self):
        """Check that each link runs on exactly one node, and that each route moves a message."""
        for site in self.sites.both:
            ids = [status.spec.id for status in self.sites.statuses(site.name)]
            assert len(ids) == len(set(ids)), f"{site} runs a link twice: {ids}"
        channels = {site: site.channel() for site in self.sites.both}
        for route in self.scenario.routes:
            for site, exchange, key in route.entries:
                body = self.ledger.new_body(route)
                channels[site].publish(
                    body, exchange=exchange, key=key, properties=properties_of(body)
                )
                self.ledger.confirmed.add(body)
        self.sites.run()
        self._collect()

    def check_silence(self):
        """Check that no link moves a message while no client is active."""
        self.sites.run()
        before = sum(status.forwarded for status in self._statuses())
        self.sites.rest(1.0)
        moved = sum(status.forwarded for status in self._statuses()) - before
        assert moved == 0, f"the links moved {moved} messages at rest"


def _unmarshal_latin_1(data, unmarshal=frame.unmarshal):
    """Decode a frame after replacing its non-UTF-8 header name, which pamqp would reject."""
    return unmarshal(data.replace(LATIN_1, b"\x05grosst\x01"))


def play(name, seed):
    """Play a whole run, and return the number of confirmed messages."""
    run = Run(name, seed)
    with patch.object(frame, "unmarshal", _unmarshal_latin_1):
        run.play()
    return len(run.ledger.confirmed)
