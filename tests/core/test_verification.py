"""Background verification finds damage in every kind of file, and nothing in intact files."""

from random import Random

import msgspec
import pytest

from amqbroker.core.verification import PASS_INTERVAL_S
from amqbroker.errors import DiskError
from amqbroker.store.mark import MARK_NAME
from amqbroker.store.records import SNAPSHOT_COPY_NAME, SNAPSHOT_NAME, journal_number
from tests.core.house import PERSISTENT, core
from tests.core.test_power_cuts import CutHouse

BODIES = [b"%03d" % number * 20 for number in range(40)]
FOUND_S = PASS_INTERVAL_S + 1
JOURNAL_KINDS = ["oldest", "current", "snapshot", "copy", "mark"]
FAULTS = {
    "flipped bit": lambda data: data[:40] + bytes([data[40] ^ 4]) + data[41:],
    "zeroed block": lambda data: data[:33] + bytes(30) + data[63:],
    "truncation": lambda data: data[:50],
    "deletion": lambda data: None,
}


class VerifiedHouse(CutHouse):
    """A node with several journal files, a snapshot, and `BODIES` in the queue `q`."""

    def __init__(self, *, pages=False, is_encrypted=False):
        # The number of reads that fail, by file.
        self.read_errors = {}
        super().__init__(Random(1), (2_000,), is_encrypted=is_encrypted)
        self.disk, broker = self.folder.disk, core(self.node)
        self.damage = broker.turn.damage
        broker.memory.bytes_max = 0 if pages else 1 << 30
        broker.memory.outbox.messages_max = 100
        broker.journal.compaction_policy.sparse_divisor = 1 << 20
        self.ch = self.channel()
        self.ch.declare_queue("q", durable=True)
        broker.journal.replace_files()
        self.run()
        for body in BODIES:
            self.ch.fill("q", body, properties=PERSISTENT)
        self.advance(FOUND_S)

    def _read(self, request):
        try:
            if self.read_errors.get(request.name):
                self.read_errors[request.name] -= 1
                raise DiskError(f"cannot read {request.name}: Input/output error")
            data = self.folder.read_at(request.name, request.offset, request.length)
        except DiskError as error:
            self.node.messages_read(request, None, str(error), self.now)
        else:
            self.node.messages_read(request, data, "", self.now)

    def file_name(self, kind):
        names = self.disk.names()
        if kind == "segment":
            return self.queue("q").line.backlog.segments[-1].name
        journals = [name for name in names if journal_number(name) is not None]
        assert kind != "oldest" or len(journals) > 1
        by_kind = {"oldest": journals[0], "current": journals[-1]}
        return {
            **by_kind,
            "snapshot": SNAPSHOT_NAME,
            "copy": SNAPSHOT_COPY_NAME,
            "mark": MARK_NAME,
        }[kind]

    def spoil(self, name, fault):
        data = FAULTS[fault](self.disk.content(name))
        if data is None:
            self.disk.delete(name)
        else:
            self.disk.put(name, data)

    def set_rate(self, rate):
        config = core(self.node).config
        store = msgspec.structs.replace(config.store, verify_bytes_per_second=rate)
        self.node.reconfigure(msgspec.structs.replace(config, store=store), self.now)

    def bodies_after_power_cut(self):
        """Return the recovered bodies. Recovery must find no damage."""
        self.disk.crash()
        self.restart(clean=False)
        return self.channel().get_bodies("q")


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("kind", JOURNAL_KINDS)
def test_damage_to_the_journal_is_repaired_without_loss(kind, fault, is_encrypted):
    house = VerifiedHouse(is_encrypted=is_encrypted)
    name = house.file_name(kind)
    house.spoil(name, fault)
    house.advance(PASS_INTERVAL_S + 3)
    assert (house.damage.found_count, house.damage.repair_count) == (1, 1)
    assert any(line.startswith(f"{name}, offset ") for line in house.log_lines)
    assert f"the damaged file {name} has been replaced" in house.log_lines
    house.advance(3 * FOUND_S)
    assert house.damage.found_count == 1
    assert house.bodies_after_power_cut() == BODIES


def test_the_files_of_an_earlier_run_are_verified():
    house = VerifiedHouse()
    house.restart(clean=False)
    house.advance(FOUND_S)
    damage = core(house.node).turn.damage
    assert damage.found_count == 0
    house.spoil(house.file_name("snapshot"), "truncation")
    house.advance(FOUND_S)
    assert (damage.found_count, damage.repair_count) == (1, 1)
    assert house.bodies_after_power_cut() == BODIES


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_damaged_segment_is_reported_once_with_its_queue(fault, is_encrypted):
    house = VerifiedHouse(pages=True, is_encrypted=is_encrypted)
    name = house.file_name("segment")
    house.spoil(name, fault)
    house.advance(4 * FOUND_S)
    assert (house.damage.found_count, house.damage.repair_count) == (1, 0)
    assert sum(line.startswith(f"queue 'q': {name}, offset") for line in house.log_lines) == 1


def test_new_messages_are_not_appended_to_a_damaged_segment():
    house = VerifiedHouse(pages=True)
    name = house.file_name("segment")
    house.spoil(name, "deletion")
    house.advance(2 * FOUND_S)
    house.ch.fill("q", *BODIES, properties=PERSISTENT)
    assert house.file_name("segment") != name


@pytest.mark.parametrize("kind", ["segment", "current"])
def test_only_a_persistent_read_error_is_damage(kind):
    house = VerifiedHouse(pages=True)
    name = house.file_name(kind)
    for _ in range(3):
        house.read_errors[name] = 2
        house.advance(3 * FOUND_S)
        assert house.read_errors[name] == 0
    assert house.damage.found_count == 0
    house.read_errors[name] = 1000
    house.advance(2 * FOUND_S)
    assert house.damage.found_count == 1


def test_files_that_are_removed_or_replaced_during_a_read_are_not_damaged():
    house = VerifiedHouse(pages=True)
    for _ in range(12):
        house.disk_is_slow = True
        house.advance(PASS_INTERVAL_S)
        held = house.node.take_reads()
        house.disk_is_slow = False
        house.ch.purge("q")
        core(house.node).journal.replace_files()
        house.ch.fill("q", *BODIES[:10], properties=PERSISTENT)
        for request in held:
            house._read(request)
    house.advance(FOUND_S)
    assert house.damage.found_count == 0


def test_data_that_a_full_disk_has_refused_is_not_damage():
    house = VerifiedHouse(pages=True)
    house.folder._files.truncate_padding()
    house.disk.capacity_bytes -= house.disk.free_bytes()
    house.ch.publish(bytes(5000), key="q", properties=PERSISTENT)
    house.advance(3 * FOUND_S)
    assert core(house.node).journal.is_disk_full()
    passes = house.node.verifier.pass_count()
    house.disk.capacity_bytes = 1 << 40
    house.advance(3 * FOUND_S)
    assert house.node.verifier.pass_count() > passes
    assert house.damage.found_count == 0


def test_a_small_directory_is_read_once_per_interval():
    house = VerifiedHouse()
    verifier = house.node.verifier
    before = verifier.pass_count()
    house.advance(10 * PASS_INTERVAL_S)
    assert verifier.pass_count() - before == 10
    assert verifier.age_s() <= FOUND_S


def test_the_rate_limits_the_reads_and_the_journal_does_not_wait_for_a_backlog():
    house = VerifiedHouse(pages=True)
    house.ch.fill("q", *[bytes(100_000)] * 50, properties=PERSISTENT)
    house.set_rate(100_000)
    before = house.node.verifier.verified_bytes
    house.advance(10)
    assert 300_000 < house.node.verifier.verified_bytes - before <= 1_200_000
    house.spoil(MARK_NAME, "flipped bit")
    house.advance(20)
    assert house.damage.repair_count == 1


def test_a_reload_turns_verification_off_and_on():
    house = VerifiedHouse()
    house.set_rate(0)
    house.spoil(MARK_NAME, "flipped bit")
    house.advance(60)
    assert house.damage.found_count == 0
    assert house.node.next_deadline() is None
    house.set_rate(1 << 20)
    house.advance(1)
    assert house.damage.repair_count == 1
