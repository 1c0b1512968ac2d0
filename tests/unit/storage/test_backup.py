"""Tests of backups: their contents, detection of damage, and the conditions for a restore."""

import contextlib
import errno
import gzip
import hashlib
import io
import json
import os
import signal
import subprocess
import sys
import tarfile
import zlib
from pathlib import Path

import pytest

from flurm.cli.main import main as flurm
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.records.cluster import Cluster, JoinToken
from flurm.core.restore import prepare_restored_state
from flurm.raft.records import HardState
from flurm.storage import backup, install_state
from flurm.storage.blobs import BlobStore
from flurm.storage.errors import StateDirLockedError, StorageError
from flurm.storage.files import atomic_writer
from flurm.storage.layout import Store
from flurm.storage.lock import StateDirLock
from flurm.storage.snapshots import SnapshotStore
from flurm.storage.state import AppliedState, load_latest_state
from tests.support.core.world import World, spec_and_script
from tests.support.storage.builders import SCRIPTS, write_state_directory

pytestmark = pytest.mark.old_machine_version  # A log begins at version 1.


@pytest.fixture
def world():
    """Return a cluster with one held job per script."""
    world = World(begin=Cluster())  # Its log contains no machine version change.
    for script in SCRIPTS:
        world.submit(hold=True, digest=hashlib.sha256(script).hexdigest())
    return world


@pytest.fixture
def source(tmp_path, world):
    """Return a state directory to back up."""
    return write_state_directory(tmp_path / "source", world)


@pytest.fixture
def file(tmp_path, source):
    """Return the path of a backup of `source`."""
    backup.create_offline(source, tmp_path / "b.tar.gz", "linux")
    return tmp_path / "b.tar.gz"


def test_restore_reproduces_cluster_state_and_blobs(tmp_path, world, file):
    summary = backup.restore(file, tmp_path / "elsewhere")
    assert (summary.cluster, summary.index, summary.term, summary.jobs, summary.blobs) == (
        "linux",
        len(world.log),
        3,
        6,
        6,
    )
    store = Store(tmp_path / "elsewhere")
    recovered = store.recovery_event()
    assert (recovered.hard_state, recovered.configuration) == (HardState(3, None), None)
    assert (recovered.snapshot_index, recovered.snapshot_term, recovered.entries) == (len(world.log), 3, ())
    assert snapshot.dump(load_latest_state(store).cluster) == snapshot.dump(prepare_restored_state(world.cluster))
    assert sorted(map(store.blobs.get, store.blobs.digests())) == sorted(SCRIPTS)
    store.close()


def test_restore_creates_traversable_state_dir_with_private_subdirectories(tmp_path, file):
    """Clients must be able to reach their slurm.conf in the state directory."""
    backup.restore(file, state := tmp_path / "lib" / "flurm")
    (reference := tmp_path / "usual").mkdir(0o755)
    assert state.stat().st_mode == reference.stat().st_mode
    assert [path.name for path in state.iterdir() if path.is_dir() and path.stat().st_mode & 0o077] == []


def test_snapshot_plus_log_gives_same_state_as_full_log(tmp_path, world):
    log_only = write_state_directory(tmp_path / "log", world)
    with_snapshot = write_state_directory(tmp_path / "split", world, snapshot_at=5)
    states = []
    for directory in (log_only, with_snapshot):
        store = Store(directory)
        states.append(snapshot.dump(load_latest_state(store).cluster))
        store.close()
    assert states[0] == states[1] == snapshot.dump(world.cluster)


def test_backup_includes_scripts_stored_only_in_log(tmp_path):
    world, digest = World(), hashlib.sha256(b"in the log").hexdigest()
    world.do(
        c.SubmitJob(now_s=1, **spec_and_script(user_id=1001, digest=digest), hold=True, blobs={digest: b"in the log"})
    )
    backup.create_offline(write_state_directory(tmp_path / "source", world), tmp_path / "b.tar.gz", "linux")
    backup.restore(tmp_path / "b.tar.gz", tmp_path / "elsewhere")
    assert BlobStore(tmp_path / "elsewhere" / "blobs").get(digest) == b"in the log"


def test_backup_is_owner_only_and_starts_with_manifest(file):
    assert file.stat().st_mode & 0o777 == 0o600
    assert backup.check(file).jobs == 6
    with tarfile.open(file) as tar:
        assert tar.getnames()[:2] == ["manifest.json", "snapshot"]


def test_backup_on_full_disk_keeps_previous_backup(tmp_path, source, monkeypatch):
    target = tmp_path / "b.tar.gz"
    target.write_bytes(b"the old one")

    def raise_enospc(*_):
        raise OSError(28, os.strerror(28))

    monkeypatch.setattr(gzip.GzipFile, "write", raise_enospc)
    with pytest.raises(StorageError, match="No space left"):
        backup.create_offline(source, target, "linux")
    assert target.read_bytes() == b"the old one"
    assert not list(tmp_path.glob("*.tmp"))


def test_unreadable_blob_is_reported_and_rest_is_saved(tmp_path, source):
    pack = next((source / "blobs" / "packs").glob("pack-*"))
    pack.write_bytes(pack.read_bytes().replace(b"echo 3", b"echo 8"))
    summary = backup.create_offline(source, tmp_path / "b.tar.gz", "linux")
    assert (summary.blobs, summary.missing) == (5, (hashlib.sha256(SCRIPTS[3]).hexdigest(),))
    assert backup.restore(tmp_path / "b.tar.gz", tmp_path / "elsewhere").jobs == 6


def test_blob_of_job_purged_during_backup_is_not_reported_missing(tmp_path, source, world):
    store = Store(source)
    old = AppliedState(world.cluster, 9, 3)
    store.blobs.delete(hashlib.sha256(SCRIPTS[0]).hexdigest())
    world.kill(min(world.cluster.jobs))
    world.do(c.PurgeJobs(now_s=10**6, ids=(min(world.cluster.jobs),)))
    states = iter([old, AppliedState(world.cluster, 10, 3)])
    summary = backup.create(store, tmp_path / "b.tar.gz", "linux", lambda: next(states))
    assert (summary.index, summary.jobs, summary.missing) == (10, 5, ())
    store.close()


def file_contents(directory):
    """Return the contents of every file under `directory` except the lock, by path."""
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.name != "lock"}


def has_same_content(data, original):
    """Return whether both decompress to the same bytes. Some bit flips in gzip data have no effect."""
    try:
        return gzip.decompress(data) == gzip.decompress(original)
    except OSError, EOFError, zlib.error:
        return False


def test_damaged_backup_is_rejected_before_any_change(tmp_path, source, file):
    original, before = file.read_bytes(), file_contents(source)
    damaged = [original[:size] for size in range(0, len(original), len(original) // 10)] + [original[:-1]]
    damaged += [
        original[:position] + bytes([original[position] ^ 4]) + original[position + 1 :]
        for position in range(20, len(original), len(original) // 20)
    ]
    for data in damaged:
        if has_same_content(data, original):
            continue
        file.write_bytes(data)
        for operation in (lambda: backup.check(file), lambda: backup.restore(file, source, force=True)):
            with pytest.raises(StorageError):
                operation()
        assert file_contents(source) == before
    assert not (tmp_path / "source" / "restoring.tmp").exists()


def rewrite_archive(file, change):
    """Rewrite an archive, as valid gzip, after `change` has modified its members."""
    with tarfile.open(file) as tar:
        members = {member.name: tar.extractfile(member).read() for member in tar}
    change(members)
    with tarfile.open(file, "w:gz") as tar:
        for name, content in members.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))


def first_blob_name(members):
    return next(name for name in members if name.startswith("blobs/"))


def drop_snapshot_and_manifest_entry(members):
    drop_member_and_manifest_entry(members, "snapshot")


def drop_blob_and_manifest_entry(members):
    drop_member_and_manifest_entry(members, first_blob_name(members))


def drop_member_and_manifest_entry(members, name):
    del members[name]
    change_manifest(members, lambda manifest: manifest["files"].pop(name))


def change_manifest(members, change):
    manifest = json.loads(members["manifest.json"])
    change(manifest)
    members["manifest.json"] = json.dumps(manifest).encode()


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda members: members.update(snapshot=b"x"), "snapshot does not match the checksum"),
        (lambda members: members.update({"../outside": b"x"}), "outside does not match the checksum"),
        (lambda members: members.pop(first_blob_name(members)), "is missing"),
        (drop_blob_and_manifest_entry, "lacks 1 blobs"),
        (lambda members: members.pop("manifest.json"), "manifest"),
        (lambda members: change_manifest(members, lambda m: m.update(format=9)), "has format 9"),
        (drop_snapshot_and_manifest_entry, "lists no state"),
    ],
)
def test_modified_archive_is_rejected(tmp_path, file, change, problem):
    rewrite_archive(file, change)
    with pytest.raises(StorageError, match=problem):
        backup.restore(file, tmp_path / "elsewhere")
    assert [path.name for path in (tmp_path / "elsewhere").iterdir()] == ["lock"]


@pytest.mark.parametrize("members", [".", "*", "snapshot manifest.json blobs/*", "manifest.json snapshot blobs"])
def test_error_for_repacked_backup_suggests_working_command(tmp_path, file, members):
    (directory := tmp_path / "unpacked").mkdir()
    subprocess.run(f"tar xf ../{file.name} && tar czf ../{file.name} {members}", shell=True, cwd=directory, check=True)
    with pytest.raises(backup.CorruptBackupError, match="unpacked") as error:
        backup.check(file)
    subprocess.run(str(error.value).split("`")[1], shell=True, cwd=directory, check=True)
    assert backup.restore(tmp_path / "repacked.tar.gz", tmp_path / "elsewhere").jobs == 6


def test_restore_rejects_locked_directory_and_needs_force_to_replace_state(tmp_path, source, file):
    before = file_contents(source)
    with StateDirLock(source), pytest.raises(StateDirLockedError):
        backup.restore(file, source, force=True)
    with pytest.raises(install_state.StateExistsError, match="--force"):
        backup.restore(file, source)
    assert file_contents(source) == before
    (source / "other").write_bytes(b"not storage's")
    backup.restore(file, source, force=True)
    (replaced_dir,) = source.glob("replaced-*")
    assert {path.name for path in replaced_dir.iterdir()} == set(install_state.STATE_SUBDIRS) - {
        install_state.RESTORED_HISTORY,
        "code",
    }
    assert (source / "other").exists()
    store = Store(source)
    assert len(load_latest_state(store).cluster.jobs) == 6
    store.close()


@pytest.mark.parametrize(("is_damaged", "skipped_ids"), [(False, 3), (True, 2)])
def test_job_ids_issued_after_backup_are_not_reused(tmp_path, world, file, is_damaged, skipped_ids):
    first = world.cluster.next_job_id
    for _ in range(3):
        world.submit(hold=True, digest=hashlib.sha256(SCRIPTS[0]).hexdigest())
    later = write_state_directory(tmp_path / "later", world, snapshot_at=len(world.log) - 1)
    if is_damaged:
        segment = max((path for path in (later / "raft").rglob("*") if path.is_file()), key=os.path.getsize)
        segment.write_bytes(b"\xff" * 64 + segment.read_bytes()[64:])
    backup.restore(file, later, force=True)
    store = Store(later)
    restored = load_latest_state(store).cluster
    store.close()
    assert (len(restored.jobs), restored.next_job_id) == (6, first + skipped_ids)


@pytest.mark.parametrize("renames", range(6))
def test_interrupted_restore_blocks_opening_until_repeated(source, file, renames, monkeypatch):
    remaining, rename = [renames], Path.rename

    def failing_rename(path, target):
        if remaining[0] == 0:
            raise OSError(errno.EIO, "the power went")
        remaining[0] -= 1
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", failing_rename)
    with pytest.raises(StorageError, match="the power went"):
        backup.restore(file, source, force=True)
    monkeypatch.undo()
    with pytest.raises(StorageError, match="backup restore --force"):
        Store(source)
    backup.restore(file, source, force=True)
    store = Store(source)
    assert len(load_latest_state(store).cluster.jobs) == 6
    store.close()


@pytest.mark.parametrize("attempts", [(1,), (2,), (4,), (0, 2), (1, 3)])
def test_job_ids_are_not_reused_after_interrupted_restores(tmp_path, world, file, attempts, monkeypatch):
    for _ in range(3):
        world.submit(hold=True, digest=hashlib.sha256(SCRIPTS[0]).hexdigest())
    later, rename = write_state_directory(tmp_path / "later", world, snapshot_at=len(world.log) - 1), Path.rename
    for renames in attempts:
        steps = iter([rename] * renames)
        with monkeypatch.context() as patch, pytest.raises(SystemExit):
            patch.setattr(Path, "rename", lambda *paths, steps=steps: next(steps, lambda *_: sys.exit())(*paths))
            backup.restore(file, later, force=True)
    backup.restore(file, later, force=True)
    with contextlib.closing(Store(later)) as store:
        assert load_latest_state(store).cluster.next_job_id == world.cluster.next_job_id


def test_ctrl_c_leaves_no_state_half_replaced(source, file, monkeypatch):
    rename, pending_signals = Path.rename, [signal.SIGINT]

    def rename_with_sigint(path, target):
        if pending_signals:
            signal.raise_signal(pending_signals.pop())
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", rename_with_sigint)
    with pytest.raises(KeyboardInterrupt):
        backup.restore(file, source, force=True)
    Store(source).close()


def test_a_directory_without_state_cannot_be_backed_up(tmp_path):
    with pytest.raises(StorageError, match="contains no cluster state"):
        backup.create_offline(tmp_path, tmp_path / "b.tar.gz", "linux")


def test_empty_controller_does_not_overwrite_backup(tmp_path, file):
    Store(tmp_path / "newcomer").close()
    with pytest.raises(StorageError, match="no cluster state yet"):
        backup.create_offline(tmp_path / "newcomer", file, "linux")
    assert backup.check(file).jobs == 6


def test_interrupted_restore_is_reported_even_without_log(tmp_path, source, capsys):
    (source / "raft").rename(tmp_path / "aside")
    (source / "restoring").touch()
    assert flurm(["storage", "check", str(source)]) == 1
    assert "was interrupted" in capsys.readouterr().out
    with pytest.raises(StorageError, match="was interrupted"):
        backup.create_offline(source, tmp_path / "b.tar.gz", "linux")


def test_uncompressed_backup_can_be_restored(tmp_path, file):
    (plain := tmp_path / "b.tar").write_bytes(gzip.decompress(file.read_bytes()))
    assert backup.restore(plain, tmp_path / "elsewhere") == backup.check(file)


def test_dash_is_rejected_as_file_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert flurm(["backup", "create", "-"]) == 2


def test_non_backup_or_missing_file_is_rejected(tmp_path):
    (tmp_path / "other.tar.gz").write_bytes(gzip.compress(b"hello"))
    with pytest.raises(backup.CorruptBackupError):
        backup.check(tmp_path / "other.tar.gz")
    with pytest.raises(StorageError, match="No such file"):
        backup.check(tmp_path / "none.tar.gz")


def test_state_is_read_from_snapshot_without_log(tmp_path, world):
    SnapshotStore(tmp_path / "s" / "snapshots").write(40, 3, [snapshot.dump(world.cluster)])
    store = Store(tmp_path / "s")
    store.hard_state.save(HardState(3))
    assert load_latest_state(store).index == 40
    store.close()


def test_backup_overwrites_only_backups_and_empty_files(tmp_path, source, file, capsys):
    config, empty, pipe = tmp_path / "flurm.toml", tmp_path / "empty", tmp_path / "pipe"
    config.write_text(text := f'[flurm]\nstate_dir = "{source}"\n')
    empty.touch()
    os.mkfifo(pipe)
    file.write_bytes(file.read_bytes()[:-20])
    exit_codes = [
        flurm(["backup", "create", "--config", str(config), str(path)]) for path in (file, empty, config, pipe)
    ]
    assert (exit_codes, config.read_text(), pipe.is_fifo()) == ([0, 0, 1, 1], text, True)
    assert "is not a FLURM backup" in capsys.readouterr().err


@pytest.mark.parametrize("options", [(), ("--hold",), ("--no-hold",)])
def test_restore_without_a_slurm_conf_holds_pending_jobs_unless_told_not_to(tmp_path, world, options):
    pending_id = world.submit(digest=hashlib.sha256(SCRIPTS[0]).hexdigest())
    source, file, config = (
        write_state_directory(tmp_path / "source", world),
        tmp_path / "b.tar.gz",
        tmp_path / "flurm.toml",
    )
    backup.create_offline(source, file, "linux")
    config.write_text(f'[flurm]\nstate_dir = "{source}"\n')
    assert flurm(["backup", "restore", "--force", *options, "--config", str(config), str(file)]) == 0
    store = Store(source)
    assert load_latest_state(store).cluster.jobs[pending_id].hold == (None if "--no-hold" in options else "user")
    store.close()


def test_the_backup_of_another_cluster_is_restored_with_a_warning(tmp_path, source, file, capsys):
    config = tmp_path / "flurm.toml"
    for name, is_warned in (("blue", True), ("linux", False)):
        config.write_text(f'[flurm]\ncluster_name = "{name}"\nstate_dir = "{source}"\n')
        assert flurm(["backup", "restore", "--force", "--config", str(config), str(file)]) == 0
        assert ("is a backup of linux" in capsys.readouterr().err) == is_warned


def test_join_tokens_are_restored_into_empty_directory(tmp_path, source):
    tokens = Cluster().join_tokens.set("cloud", JoinToken("cloud", 0, 1000, 5))
    with contextlib.closing(Store(source)) as store:
        backup.create(store, tmp_path / "b.tar.gz", "linux", lambda: AppliedState(Cluster(join_tokens=tokens), 7, 3))
    backup.restore(tmp_path / "b.tar.gz", tmp_path / "new disk")
    with contextlib.closing(Store(tmp_path / "new disk")) as store:
        assert load_latest_state(store).cluster.join_tokens == tokens


def test_backup_removes_only_temp_files_of_killed_backups(tmp_path, source, file):
    (config := tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{source}"\n')
    original, in_progress = file.read_bytes(), tmp_path / "today.tar.gz.9-0.tmp"
    with atomic_writer(tmp_path / "monday.tar.gz"):
        (interrupted,) = tmp_path.glob("monday.tar.gz?*")
    stale = {interrupted: original[:-200], backup.temp_backup_path(source): original}
    unrelated = {
        tmp_path / "notes.71-3.tmp": b"mine",
        tmp_path / "lock.1-2.tmp": b"",
        source / "backup-20240115.tar.gz": original,
    }
    for path, content in (stale | unrelated).items():
        path.write_bytes(content)
        os.utime(path, (0, 0))
    in_progress.write_bytes(original)
    assert flurm(["backup", "create", "--config", str(config), str(file)]) == 0
    assert [path for path in (*stale, *unrelated, in_progress) if path.exists()] == [*unrelated, in_progress]


def test_restored_history_files_sort_in_key_order(tmp_path, source):
    history = [b"page %d" % number for number in range(12)]
    backup.create_offline(source, tmp_path / "b.tar.gz", "linux", history)
    backup.restore(tmp_path / "b.tar.gz", tmp_path / "new")
    assert [
        path.read_bytes() for path in sorted((tmp_path / "new" / install_state.RESTORED_HISTORY).iterdir())
    ] == history


def test_backup_during_controller_startup_advises_retry(tmp_path, source, capsys):
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{source}"\n')
    with StateDirLock(source):
        assert flurm(["backup", "create", "--config", str(tmp_path / "flurm.toml"), str(tmp_path / "new")]) == 1
    stderr = capsys.readouterr().err
    assert "Try again" in stderr and "stop that process" not in stderr


def test_doubly_compressed_file_gets_unwrap_hint(tmp_path):
    (tmp_path / "twice").write_bytes(gzip.compress(gzip.compress(b"manifest.json")))
    with pytest.raises(backup.CorruptBackupError, match="undo that"):
        backup.check(tmp_path / "twice")


def test_backup_path_with_trailing_slash_is_rejected(tmp_path, capsys):
    assert flurm(["backup", "create", f"{tmp_path}/nightly/"]) == 2
    assert "specify a file" in capsys.readouterr().err


def test_backup_reads_each_intact_blob_once(tmp_path, source, monkeypatch):
    reads, get = [], BlobStore.get
    monkeypatch.setattr(BlobStore, "get", lambda store, digest: reads.append(digest) or get(store, digest))
    backup.create_offline(source, tmp_path / "b.tar.gz", "linux")
    assert len(reads) == len(SCRIPTS)


def test_history_is_complete_although_a_corrupt_blob_restarts_the_archive(tmp_path, source):
    pack = next((source / "blobs" / "packs").glob("pack-*"))
    pack.write_bytes(pack.read_bytes().replace(b"echo 3", b"echo 8"))
    backup.create_offline(source, tmp_path / "b.tar.gz", "linux", iter([b"first", b"second"]))
    with tarfile.open(tmp_path / "b.tar.gz") as tar:
        assert [tar.extractfile(f"history/{number}").read() for number in (0, 1)] == [b"first", b"second"]


def test_log_index_is_read_without_decoding_the_manifest(file, world, monkeypatch):
    monkeypatch.delattr(backup, "_parse_manifest")
    assert backup.read_log_index(file) == len(world.log)


def test_log_index_is_read_from_decompressed_backup(file, world):
    file.write_bytes(gzip.decompress(file.read_bytes()))
    assert backup.read_log_index(file) == len(world.log)


def test_manifest_of_several_chunks_lists_every_file(tmp_path, source, monkeypatch):
    monkeypatch.setattr(backup, "_FILES_PER_CHUNK", 2)
    created = backup.create_offline(source, tmp_path / "b.tar.gz", "linux")
    stored = backup.check(tmp_path / "b.tar.gz")
    assert (stored.summary(), len(stored.files)) == (created.summary(), 1 + len(SCRIPTS))
