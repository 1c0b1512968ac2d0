"""Tests of `flurm storage check` and `dump` on intact, partly written and damaged state directories."""

import hashlib
import json

import pytest
from click.testing import CliRunner

from flurm.cli.group import group
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.raft.records import Configuration, Entry, EntryKind, HardState
from flurm.storage.check import Severity, check
from flurm.storage.errors import StorageError
from flurm.storage.layout import Store
from flurm.storage.lock import StateDirLock
from tests.support.core.world import World, spec_and_script

SCRIPT, IN_LOG = b"#!/bin/sh\ntrue\n", b"#!/bin/sh\nfalse\n"
MEMBERS = Configuration(voters=("a", "b"))


def digest(content):
    return hashlib.sha256(content).hexdigest()


@pytest.fixture
def directory(tmp_path):
    """Return a state directory with nine entries in several segments and a snapshot after the fifth.

    One script is in a pack and one only in the log.
    """
    world = World()
    world.submit(hold=True, digest=digest(SCRIPT))
    job_fields = spec_and_script(user_id=1001, digest=digest(IN_LOG))
    world.do(c.SubmitJob(now_s=1, **job_fields, hold=True, blobs={digest(IN_LOG): IN_LOG}))
    initial = World()
    assert initial.log == world.log[: len(initial.log)]
    store = Store(tmp_path / "state", segment_bytes=400)
    store.blobs.put(SCRIPT)
    log = [Entry(index, 3, EntryKind.COMMAND, c.encode(command)) for index, command in enumerate(world.log, 1)]
    log.append(Entry(len(log) + 1, 3, EntryKind.CONFIGURATION, MEMBERS.encode()))
    log.append(Entry(len(log) + 1, 3, EntryKind.NOOP))
    for entry in log:
        store.segments.append([entry])
    store.snapshots.write(len(initial.log), 3, [snapshot.dump(initial.cluster)], MEMBERS)
    store.hard_state.save(HardState(4, "a"))
    store.close()
    return tmp_path / "state"


def file_contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.name != "lock"}


def segment_paths(directory):
    return sorted((directory / "raft").glob("log-*.seg"))


def damage_findings(directory, **options):
    return [finding for finding in check(directory, **options).findings if finding.severity is Severity.DAMAGE]


def run_storage_command(*args):
    """Run `flurm storage` and return its exit code and output."""
    result = CliRunner().invoke(group, ["storage", *map(str, args)])
    return result.exit_code, result.output


def test_intact_directory_is_summarized_and_unchanged(directory):
    before = file_contents(directory)
    report = check(directory)
    assert report.findings == []
    assert (report.facts["state"]["jobs"], report.facts["blobs"]["count"]) == (2, 1)
    assert (report.facts["log"]["last_index"], report.facts["hard_state"]["term"]) == (
        report.facts["state"]["index"],
        4,
    )
    status, output = run_storage_command("check", directory)
    assert (status, output.splitlines()[-1]) == (0, f"{directory}: nothing is damaged")
    assert file_contents(directory) == before


def test_torn_tail_is_a_note_and_not_damage(directory):
    last = segment_paths(directory)[-1]
    size = last.stat().st_size
    last.write_bytes(last.read_bytes() + b"\x07" * 20)
    before = file_contents(directory)
    (finding,) = check(directory).findings
    assert (finding.severity, finding.file, finding.offset) == (Severity.NOTE, str(last), size)
    assert run_storage_command("check", directory)[0] == 0
    assert file_contents(directory) == before


def test_each_damaged_file_is_reported_with_offset_and_advice(directory):
    first, second = segment_paths(directory)[:2]
    pack = next((directory / "blobs" / "packs").glob("pack-*"))
    snap = next((directory / "snapshots").glob("*.snap"))
    for path in (first, second, pack, snap, directory / "raft" / "hard_state"):
        data = path.read_bytes()
        path.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
    findings = damage_findings(directory)
    assert {finding.file for finding in findings} >= {
        str(first),
        str(second),
        str(snap),
        str(directory / "raft/hard_state"),
    }
    assert all(finding.advice for finding in findings)
    status, output = run_storage_command("check", directory)
    assert (status, output.splitlines()[-1]) == (1, f"{directory}: damaged items: {len(findings)}")
    assert "offset" in output and "Restore" in output


def test_missing_segment_is_reported(directory):
    segment_paths(directory)[1].unlink()
    assert any(
        "expected the segment that begins with entry" in finding.problem for finding in damage_findings(directory)
    )


def test_gap_between_snapshot_and_log_is_damage(directory):
    for path in (directory / "snapshots").iterdir():
        path.unlink()
    segment_paths(directory)[0].unlink()
    assert ["the Raft log starts at entry" in finding.problem for finding in damage_findings(directory)] == [True]


def test_missing_hard_state_is_reported(directory):
    (directory / "raft" / "hard_state").unlink()
    (finding,) = damage_findings(directory)
    assert "expected term 3 or later, the file is missing" in finding.problem


def test_missing_blob_is_reported_unless_it_is_in_log(directory):
    next((directory / "blobs" / "packs").glob("pack-*")).unlink()
    (finding,) = damage_findings(directory)
    assert digest(SCRIPT) in finding.problem and finding.problem.endswith("needed by job 1")


def test_leftover_temp_file_is_a_note(directory):
    (directory / "raft" / "hard_state.1-2.tmp").write_bytes(b"")
    assert [finding.severity for finding in check(directory).findings] == [Severity.NOTE]


def test_locked_directory_requires_running_option(directory):
    with StateDirLock(directory):
        status, output = run_storage_command("check", directory)
        assert status == 1 and "is in use by process" in output and "--running" in output
        status, output = run_storage_command("check", "--running", directory)
        assert status == 0 and "read without locking" in output
        assert run_storage_command("dump", directory)[0] == 1
        assert run_storage_command("dump", "--running", directory)[0] == 0


def test_directory_without_state_is_an_error_and_unchanged(tmp_path):
    with pytest.raises(StorageError, match="contains no cluster state"):
        check(tmp_path)
    for path in (tmp_path, tmp_path / "nowhere"):
        status, output = run_storage_command("check", path)
        assert (status, "contains no cluster state" in output) == (1, True)
    assert list(tmp_path.iterdir()) == []


def test_check_json_output(directory):
    status, output = run_storage_command("check", "--json", directory)
    report = json.loads(output)
    assert (status, report["sound"], report["findings"]) == (0, True, [])
    assert report["facts"]["snapshots"][0]["configuration"]["voters"] == ["a", "b"]


def test_entries_are_dumped_with_their_commands_and_without_the_scripts(directory):
    status, output = run_storage_command("dump", "--json", directory)
    head, *rows = map(json.loads, output.splitlines())
    assert (status, head["snapshot"]["nodes"], head["snapshot"]["configuration"]["voters"]) == (0, 2, ["a", "b"])
    assert [row["index"] for row in rows] == list(range(1, len(rows) + 1))
    submitted = next(row for row in rows if "blobs" in row.get("command", {}))
    assert submitted["command"]["type"] == "SubmitJob"
    assert submitted["command"]["blobs"] == {digest(IN_LOG): f"{len(IN_LOG)} bytes"}
    assert [row["kind"] for row in rows[-2:]] == ["CONFIGURATION", "NOOP"]
    assert rows[-2]["configuration"]["voters"] == ["a", "b"]


def test_dump_selects_range_or_last_entries(directory):
    def indexes(*args):
        return [int(line.split()[0]) for line in run_storage_command("dump", *args, directory)[1].splitlines()[1:]]

    all_indexes = indexes()
    assert indexes("--from", 3, "--to", 4) == [3, 4]
    assert indexes("--last", 2) == all_indexes[-2:]


def test_dump_of_damaged_log_prints_entries_before_damage(directory):
    second = segment_paths(directory)[1]
    second.write_bytes(second.read_bytes()[:-1])
    status, output = run_storage_command("dump", directory)
    assert status == 1 and f"{second} is damaged" in output
    assert output.splitlines()[1].split()[0] == "1"
