"""The kinds of run, and their phases: faults under load, recovery and final verification.

A failed run reports each violated guarantee in brackets, followed by the history of its faults.
"""

import traceback
from collections.abc import Callable
from contextlib import contextmanager
from typing import NamedTuple

from tests.sim.bad_disks.damage import DAMAGED_FILES, IO_ERRORS, LOST_WRITES, Damager
from tests.sim.bad_disks.definitions import Definitions
from tests.sim.bad_disks.disk import READ, SYNC, WRITE
from tests.sim.bad_disks.network import Cluster, describe
from tests.sim.bad_disks.queues import LOCAL, Queues
from tests.sim.bad_disks.schedules import Schedules
from tests.sim.bad_disks.streams import Streams
from tests.sim.features import runs
from tests.sim.features.faults import TICKS
from tests.support.cluster import at_rest

REPLICAS = 3
# Once all nodes are started, the cluster heals within this time.
HEAL_S = 30.0
# A node that starts alone serves within this time, which allows for the wait for a witness.
ALONE_S = 150.0
# A healthy cluster delivers a message within LATE_S. One that takes STALL_S more counts as lost.
LATE_S, STALL_S = 10.0, 65.0
# A node finds damage when it reads it, so reading a replica may take several repairs.
READ_ATTEMPTS = 6

ALL_FAULTS = (*DAMAGED_FILES, *IO_ERRORS, *LOST_WRITES)
ONE_NODE = (Schedules.while_running, Schedules.before_restart, Schedules.during_catch_up)
ALL_NODES = (Schedules.after_shutdown, Schedules.with_power_cut)


class Kind(NamedTuple):
    """A kind of run. It has up to `rounds` rounds, each with one of `schedules` and of `faults`."""

    schedules: tuple[Callable, ...]
    faults: tuple[Callable | None, ...] = (None,)
    rounds: int = 1
    sizes: tuple[int, ...] = (3,)


KINDS = {
    "damaged-files": Kind(ONE_NODE, DAMAGED_FILES, rounds=2),
    "io-errors": Kind(ONE_NODE, IO_ERRORS, rounds=2),
    "lost-writes": Kind(ONE_NODE, LOST_WRITES, rounds=2),
    "bad-disk-outages": Kind(ALL_NODES, (*ALL_FAULTS, *LOST_WRITES)),
    "bad-disks": Kind((*ONE_NODE, *ALL_NODES), ALL_FAULTS, rounds=3),
    "good-disks": Kind((*ONE_NODE, *ALL_NODES), rounds=2),
    "bypasses": Kind((Schedules.during_bypass,), (None, *ALL_FAULTS, *LOST_WRITES), rounds=3),
    "bypass-renewals": Kind((Schedules.register_lost_during_bypass,)),
    "change-on-last-node": Kind((Schedules.change_on_last_node,)),
    "reverted-candidate": Kind((Schedules.reverted_candidate,)),
    "last-node-erased": Kind((Schedules.last_node_erased,)),
    "survivor-erased": Kind((Schedules.survivor_erased,)),
    "replaced-witness": Kind((Schedules.replaced_witness,), sizes=(4, 5)),
}


class Run(runs.Run):
    """One seed of one kind. Every third seed uses streams, and every fourth is encrypted.

    Two seeds in five have no background verification, so that other readers find the damage.
    """

    def __init__(self, name, seed, log=lambda *_: None):
        """Call `log` with the time, the source and the text of each log line."""
        self.kind, self.seed = KINDS[name], seed
        names = "abcde"[: self.kind.sizes[seed % len(self.kind.sizes)]]
        self.cluster = cluster = Cluster(
            f"{name} {seed}", names, is_encrypted=seed % 4 == 3, verifies=seed % 5 >= 2, log=log
        )
        self.random = cluster.random
        cluster.has_little_memory = self.random.random() < 0.85
        for node in cluster.up():
            cluster.begin(node)
        # The first violation of each guarantee.
        self.violations = {}
        self.faults = Schedules(self)
        self.definitions = Definitions(cluster)
        cluster.is_busy = False
        self.workload = (Streams if seed % 3 == 2 else Queues)(self)
        self.definitions.queues.exists |= dict.fromkeys(self.workload.names, True)
        queues = cluster.administered.queues_by_id.values()
        streams = {queue.id for queue in queues if queue.stream is not None}
        self.faults.damager = Damager(self.faults.bad, streams)
        cluster.is_busy, cluster.is_well = True, False

    def step_clients(self):
        self.workload.step()
        self.definitions.step()

    def read_clients(self):
        self.workload.read()

    # The state of the cluster.

    def placements(self, node):
        """Return the placements of the workload's queues, as a node knows them."""
        host = node.node.broker.vhosts.get("/")
        queues = {} if host is None else host.queues
        return {name: queues[name].placement for name in self.workload.names if name in queues}

    def roles_of(self, node):
        leads = [name for name, each in self.placements(node).items() if each.leader == node.id]
        is_controller = self.cluster.register.controller == node.id
        return "is the controller and " * is_controller + f"leads {', '.join(leads) or 'nothing'}"

    def why_unhealed(self):
        """Return why the cluster has not fully recovered, or an empty string."""
        cluster, register = self.cluster, self.cluster.register
        for node in cluster.nodes.values():
            if not node.is_up:
                return f"{node.name} does not start: {node.exited_with}"
            if failure := node.node.journal_failure():
                return f"{node.name} runs with a failed journal: {failure}"
        for node in cluster.nodes.values():
            is_member = node.id in register.members and not node.node.broker.cluster.is_cut_off()
            if not node.is_serving or not is_member:
                return f"{node.name} has not joined"
        ghosts = [each for each in register.known_nodes() if not cluster.node_with(each.id)]
        # A directory that has lost its id is a new node. Only an operator removes the former one.
        if len(ghosts) > sum(damage.loses_id() for damage in self.faults.damages):
            return f"the register lists the ghost members {describe(ghosts)}"
        return next(filter(None, map(self._why_replicas_lack, cluster.nodes.values())), "")

    def _why_replicas_lack(self, node):
        broker = node.node.broker
        for queue in broker.queues_by_id.values():
            placement = queue.placement
            if placement is None or queue.name == LOCAL or queue.vhost.name != "/":
                continue
            in_sync = [self.cluster.node_with(each) for each in placement.in_sync]
            if not len(placement.replicas) == len(set(in_sync) - {None}) == REPLICAS:
                names = [each.name if each else "a ghost" for each in in_sync]
                return f"{queue.name} has {len(placement.replicas)} replicas, in sync: {names}"
            if placement.leader == node.id and not queue.is_served():
                return f"{node.name} does not lead {queue.name}, although it is chosen"
        if broker.cluster.queue_leaders.under_replicated_queues:
            return f"{node.name} leads queues that lack replicas"
        return ""

    # The phases.

    @contextmanager
    def promise(self, name):
        """Record a failed check as a violation of the named guarantee, and continue."""
        try:
            yield
        except AssertionError as error:
            is_brokers = "/tests/" not in traceback.extract_tb(error.__traceback__)[-1].filename
            name, text = ("crash", traceback.format_exc()) if is_brokers else (name, str(error))
            self.violations.setdefault(name, text)
        except Exception:
            # Any other exception is a crash, which is reported with the seed and the faults.
            self.violations.setdefault("crash", traceback.format_exc())

    def play(self):
        with self.promise("deliveries"):
            self.suffer()
            self.prove()
        if self.violations:
            raise AssertionError(self.report())

    def report(self):
        found = "\n  ".join(f"[{name}] {text}" for name, text in self.violations.items())
        bad = self.faults.bad
        setup = f"{type(self.workload).__name__.lower()} on {len(self.cluster.nodes)} nodes"
        setup += ", encrypted" * self.cluster.is_encrypted
        setup += f", small_writes: {'direct' if bad.writes_directly else 'thread'} on {bad.name}"
        return "\n    ".join([f"{found}\n  {setup}", *self.faults.story])

    def suffer(self):
        faults, kind = self.faults, self.kind
        faults.damager.take_snapshot()
        self.workload.fill()
        for number in range(self.random.randint(1, kind.rounds)):
            if number and self.random.random() < 0.6:
                self.move_leaders(faults.bad)
            faults.damager.take_snapshot()
            self.run_all([self.definitions.hurry(faults.wait(0.4, TICKS))])
            schedule, fault = self.random.choice(kind.schedules), self.random.choice(kind.faults)
            faults.tell(schedule.__name__.replace("_", " "))
            self.run_all([schedule(faults, fault)])
            self.run_all([faults.wait(1.0)])
            if not self.heal():
                return

    def heal(self):
        """Wait until the cluster has fully recovered, and return whether it did so in time."""
        end = self.cluster.now + HEAL_S
        while (reason := self.why_unhealed()) and self.cluster.now < end:
            self.rest(0.25)
        if reason:
            self.violations.setdefault("healing", f"after {HEAL_S:.0f} s, {reason}")
        return not reason

    def move_leaders(self, node):
        """Hand over each queue that has a replica on `node`, and return whether it leads them."""
        for _ in range(12):
            controller = self.cluster.controller()
            if controller is None:
                return False
            broker = controller.node.broker
            held = {
                n: each
                for n, each in self.placements(controller).items()
                if node.id in each.replicas
            }
            if not (names := [name for name, each in held.items() if each.leader != node.id]):
                return True
            for name in names:
                broker.cluster.handovers.move(broker.vhosts["/"].queues[name], node.id)
            self.rest(0.25)
        return False

    def prove(self):
        """Check that the bad disk's node, and then another node, has all data and can lead."""
        is_healed = "healing" not in self.violations
        if is_healed:
            self.await_answers()
        self.workload.close()
        self.definitions.close()
        self.rest(0.5)
        if is_healed:
            for node in (self.faults.bad, self.random.choice(self.faults.others)):
                is_healed = is_healed and self.prove_replicas(node)
        if not is_healed:
            self.assess_damage()
        with self.promise("definitions"):
            self.definitions.check()
        if not self.violations:
            # The last checks need all nodes, so a write error that is still pending must not occur.
            self.faults.end_io_error(WRITE, SYNC)
            self.heal()
        if not self.violations:
            self.rest(1.5)
            self.cluster.is_busy, self.cluster.is_well = False, True
            with self.promise("streams"):
                self.workload.finish()
            with self.promise("equal replicas"):
                at_rest.check_copies(self.cluster)
                at_rest.check_accounts(self.cluster)
        with self.promise("no false alarms"):
            good = self.faults.others if any(self.kind.faults) else []
            good = self.cluster.nodes.values() if self.kind is KINDS["good-disks"] else good
            assert not [node.name for node in good if node.has_found_damage], "on a good disk"
        is_due = not self.violations and len(self.cluster.nodes) == REPLICAS
        if is_due and not self.faults.may_hide_damage() and self.random.random() < 0.5:
            self.prove_disk()

    def prove_disk(self):
        """Check that the repair is durable: after a power cut, start the repaired node alone."""
        node = self.faults.bad
        for each in self.cluster.up():
            self.faults.stop(each, "loses power")
        self.faults.start(node)
        end = self.cluster.now + ALONE_S
        while self.cluster.now < end:
            self.rest(1.0)
            if node.is_serving and all(
                each.leader == node.id for each in self.placements(node).values()
            ):
                readers = self.read_all(node)
                if all(reader.is_consuming for reader in readers):
                    self.check(readers, f"when {node.name} starts alone")
                    with self.promise("definitions"):
                        self.definitions.check()
                    return
        self.violations["availability"] = f"{node.name} alone does not serve after {ALONE_S:.0f} s"

    def await_answers(self):
        end = self.cluster.now + runs.ANSWER_S
        while (waiting := self.workload.unanswered()) and self.cluster.now < end:
            self.rest(0.25)
        if waiting:
            self.violations["answers"] = f"no answer to {waiting[0]}"

    def prove_replicas(self, node):
        """Read all queues while `node` leads them. Return False if the cluster does not heal."""
        for attempt in range(READ_ATTEMPTS):
            self.cluster.say("PROOF", f"{node.name} is to lead")
            leads = self.move_leaders(node)
            before = self.terms()
            if node is self.faults.bad:
                self.workload.repeat_ids(node)
            readers = self.read_all(node)
            is_calm = leads and before == self.terms() and not self.why_unhealed()
            if is_calm and all(reader.is_consuming for reader in readers):
                self.check(readers, f"while {node.name} leads")
                return True
            self.faults.count += 1
            if attempt == READ_ATTEMPTS // 2:
                # A node cannot lead for as long as all its reads fail.
                self.faults.end_io_error(READ)
            if not self.heal():
                return False
        silent = [reader.name for reader in readers if not reader.is_consuming]
        problem = f"cannot read {silent}" if silent else "does not stay the leader"
        self.violations["availability"] = f"{node.name} {problem} in {READ_ATTEMPTS} attempts"
        return False

    def terms(self):
        return [
            (node.life, [each.term for each in self.placements(node).values()])
            for node in self.cluster.up()
        ]

    def assess_damage(self):
        """Read the queues of a cluster that has not recovered, to find any further violations."""
        for node in self.cluster.up():
            if node.node.journal_failure():
                self.faults.stop(node, "is killed")
                self.faults.start(node)
                self.rest(5.0)
        if serving := self.cluster.serving():
            before, readers = self.terms(), self.read_all(serving[0])
            if before == self.terms():
                self.check(readers, "in the unhealed cluster")

    def read_all(self, node):
        """Return readers that have read all queues through `node`, until nothing more arrived."""
        readers, quiet_since = self.workload.readers(node), self.cluster.now
        while self.cluster.now - quiet_since < 0.5:
            self.rest(0.25)
            if sum(reader.read() for reader in readers):
                quiet_since = self.cluster.now
        if any(reader.is_waiting() for reader in readers) and not self.why_unhealed():
            self.await_withheld(readers)
        for reader in readers:
            reader.close()
            with self.promise("deliveries"):
                self.workload.record(reader)
        return readers

    def await_withheld(self, readers):
        """Keep reading, to tell late messages from lost ones. Report queues that stall too long."""
        self.rest(LATE_S)
        for reader in readers:
            reader.read()
        self.rest(STALL_S)
        if late := [reader.name for reader in readers if reader.read()]:
            self.violations.setdefault("availability", f"{late} stall for over {LATE_S:.0f} s")

    def check(self, readers, when):
        if "deliveries" in self.violations:
            # The recorded history stops at the invalid delivery.
            return
        for name, check in self.workload.checks(readers).items():
            if name not in self.violations:
                with self.promise(name):
                    check()
                if name in self.violations:
                    self.violations[name] += f", {when}"


def play(name, seed):
    """Play a whole run, and return the number of confirmed messages."""
    run = Run(name, seed)
    run.play()
    return run.workload.count_confirmed()
