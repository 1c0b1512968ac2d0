"""Tests of the log writer: group commit, write failures, compaction, and use by a Raft server."""

import queue
import threading

import pytest

from flurm.raft.effects import Append, Commit, Reject, RejectReason
from flurm.raft.events import Appended, AppendFailed, FailureKind, Propose, Tick
from flurm.raft.records import Configuration, HardState, Role
from flurm.raft.server import RaftServer
from flurm.storage.errors import LogPoisonedError
from flurm.storage.hard_state import HardStateFile
from flurm.storage.layout import Store
from flurm.storage.segments import SegmentLog
from flurm.storage.writer import LogWriter
from tests.support.storage.builders import FailingDevice, entries, read_all_entries

DEADLINE_S = 10


class GatedDevice(FailingDevice):
    """A disk whose sync can be blocked, so that appends queue up into one group."""

    def __init__(self):
        super().__init__()
        self.open = threading.Event()
        self.open.set()
        self.reached = threading.Event()

    def sync(self, fd):
        self.reached.set()
        assert self.open.wait(DEADLINE_S)
        super().sync(fd)


class WriterHarness:
    """A log writer on a log in `directory`, and the events that it emits."""

    def __init__(self, directory, **options):
        self.device = GatedDevice()
        self.log = SegmentLog(directory, device=self.device, **options)
        self.events = queue.Queue()
        self.hard_state = HardStateFile(directory / "hard_state")
        self.writer = LogWriter(self.log, self.hard_state, self.events.put)
        self.writer.start()

    def next_event(self):
        return self.events.get(timeout=DEADLINE_S)

    def block_syncs(self):
        """Make syncs block until `device.open` is set."""
        self.device.open.clear()
        self.device.reached.clear()

    def stop(self):
        self.writer.stop()
        self.log.close()


@pytest.fixture
def harness(tmp_path):
    harness = WriterHarness(tmp_path)
    yield harness
    harness.stop()


def test_appends_queued_during_sync_share_next_sync(harness):
    harness.block_syncs()
    harness.writer.submit(Append(tuple(entries(1, 1))))
    assert harness.device.reached.wait(DEADLINE_S)
    for index in range(2, 102):
        harness.writer.submit(Append(tuple(entries(index, index))))
    harness.device.open.set()
    assert [harness.next_event(), harness.next_event()] == [Appended(1, 1), Appended(101, 1)]
    assert (harness.writer.counters.syncs, harness.writer.counters.largest_group) == (2, 100)


def test_a_hard_state_is_durable_before_it_is_reported(harness):
    harness.writer.submit(Append(hard_state=HardState(7, "b")))
    assert harness.next_event() == Appended(0, 0, HardState(7, "b"))
    assert HardStateFile(harness.log.directory / "hard_state").load() == HardState(7, "b")


def test_conflicting_entries_replace_log_suffix(harness):
    harness.writer.submit(Append(tuple(entries(1, 5))))
    harness.writer.submit(Append(tuple(entries(3, 4, term=2))))
    assert [harness.next_event(), harness.next_event()] == [Appended(5, 1), Appended(4, 2)]
    assert read_all_entries(harness.log) == entries(1, 2) + entries(3, 4, term=2)


def test_failed_append_drops_rest_of_epoch_but_not_next_epoch(harness):
    harness.writer.submit(Append(tuple(entries(1, 1))))
    assert harness.next_event() == Appended(1, 1)
    harness.device.free_bytes = 0
    harness.writer.submit(Append(tuple(entries(2, 2))))
    failure = harness.next_event()
    assert (failure.last_index, failure.kind, failure.epoch) == (1, FailureKind.FULL, 0)
    harness.device.free_bytes = None
    harness.writer.submit(Append(tuple(entries(3, 3))))
    harness.writer.submit(Append(tuple(entries(2, 2)), epoch=1))
    assert harness.next_event() == Appended(2, 1, None, 1)
    assert read_all_entries(harness.log) == entries(1, 2)


def test_new_writer_inherits_failed_epoch(harness):
    harness.device.free_bytes = 0
    harness.writer.submit(Append(hard_state=HardState(1), entries=tuple(entries(1, 1))))
    assert harness.next_event().kind is FailureKind.FULL
    harness.writer.stop()
    harness.device.free_bytes = None
    harness.writer = LogWriter(
        harness.log, harness.hard_state, harness.events.put, refused_epoch=harness.writer.refused_epoch
    )
    harness.writer.start()
    harness.writer.submit(Append(tuple(entries(2, 2))))
    harness.writer.submit(Append(tuple(entries(1, 1)), epoch=1))
    assert harness.next_event() == Appended(1, 1, None, 1)


def test_a_failed_sync_is_reported_as_poison(harness):
    harness.device.sync = lambda fd: FailingDevice.sync(harness.device, fd)
    harness.device.sync_fails = True
    harness.writer.submit(Append(tuple(entries(1, 1))))
    assert harness.next_event().kind is FailureKind.POISONED
    harness.writer.submit(Append(tuple(entries(1, 1)), epoch=1))
    assert harness.next_event().kind is FailureKind.POISONED


def test_writer_crash_is_reported_as_failed_append(harness):
    harness.writer.submit(Append(tuple(entries(5, 5))))
    event = harness.next_event()
    assert isinstance(event, AppendFailed) and event.kind is FailureKind.POISONED
    assert "does not follow" in event.detail
    with pytest.raises(LogPoisonedError):
        harness.writer.submit(Append(tuple(entries(1, 1))))


def test_stop_flushes_and_reports_queued_appends(tmp_path):
    harness = WriterHarness(tmp_path)
    harness.block_syncs()
    for index in range(1, 51):
        harness.writer.submit(Append(tuple(entries(index, index))))
    harness.device.open.set()
    harness.writer.stop()
    assert list(harness.events.queue)[-1] == Appended(50, 1)
    assert harness.log.last_index == 50


def test_compaction_waits_for_earlier_appends(tmp_path):
    harness = WriterHarness(tmp_path, segment_bytes=300)
    for log_entry in entries(1, 10, size=100):
        harness.writer.submit(Append((log_entry,)))
        harness.next_event()
    harness.block_syncs()
    harness.writer.submit(Append(tuple(entries(11, 11, size=100))))
    assert harness.device.reached.wait(DEADLINE_S)
    harness.writer.compact(6)
    assert harness.log.first_index == 1
    harness.device.open.set()
    harness.stop()
    assert (harness.log.first_index, harness.log.last_index) == (7, 11)


class RaftMember:
    """A Raft server on a real store, driven the way its actor drives it."""

    def __init__(self, directory, device=None):
        self.store = Store(directory, device=device)
        self.events = queue.Queue()
        self.writer = self.store.writer(self.events.put)
        self.writer.start()
        self.server = RaftServer("a", Configuration(("a",)))
        self.applied, self.rejected = [], []
        self.execute_effects(self.server.handle(self.store.recovery_event()))

    def execute_effects(self, effects):
        for effect in effects:
            match effect:
                case Append():
                    self.writer.submit(effect)
                case Commit():
                    self.applied += [entry.payload for entry in effect.entries if entry.payload]
                case Reject():
                    self.rejected.append((effect.token, effect.reason))

    def handle(self, event):
        self.execute_effects(self.server.handle(event))

    def run_until(self, condition):
        """Feed the writer's events to the server until `condition` is true."""
        while not condition():
            self.handle(self.events.get(timeout=DEADLINE_S))

    def await_leadership(self):
        """Run until the server is leader and has committed its whole log, and return self."""
        self.run_until(
            lambda: self.server.role is Role.LEADER and self.server.log.last_index == self.server.commit_index
        )
        return self

    def close(self):
        self.writer.stop()
        self.store.close()


def test_single_member_commits_and_replays_commands_after_restart(tmp_path):
    member = RaftMember(tmp_path).await_leadership()
    commands = [b"%d" % number for number in range(200)]
    for command in commands:
        member.handle(Propose(command))
    member.run_until(lambda: member.applied == commands)
    member.close()
    restarted = RaftMember(tmp_path).await_leadership()
    assert restarted.applied == commands
    assert restarted.server.term == 2
    restarted.close()


def test_proposals_are_rejected_on_full_disk_until_space_is_freed(tmp_path):
    device = FailingDevice()
    member = RaftMember(tmp_path, device).await_leadership()
    device.free_bytes = 100
    for number in range(20):
        member.handle(Propose(b"%d" % number, number))
    member.run_until(lambda: len(member.applied) + len(member.rejected) == 20)
    assert member.rejected and all(reason is RejectReason.STORAGE_FULL for _, reason in member.rejected)
    committed = list(member.applied)
    device.free_bytes = None
    member.handle(Tick(1))
    member.handle(Propose(b"again", "t"))
    member.run_until(lambda: member.applied[-1:] == [b"again"])
    member.close()
    restarted = RaftMember(tmp_path).await_leadership()
    assert restarted.applied == [*committed, b"again"]
    restarted.close()
