"""Backups: what is in them, what is found out about damaged ones, and when one may be restored."""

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
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster, JoinToken
from flurm.core.restoring import restored
from flurm.raft.records import Entry, EntryKind, HardState
from flurm.storage import backup, placing
from flurm.storage.blobs import BlobStore
from flurm.storage.errors import StateDirHeld, StorageError
from flurm.storage.files import replacing
from flurm.storage.layout import Store
from flurm.storage.lock import StateDirLock
from flurm.storage.snapshots import SnapshotStore
from flurm.storage.state import State, read_back
from tests.core.world import World, asked

SCRIPTS = [b"#!/bin/sh\necho %d\n" % number for number in range(5)] + [b"#" * 200_000]


@pytest.fixture
def world():
    world = World(begin=Cluster())  # whose log has no switch to a later version of the machine
    for script in SCRIPTS:
        world.submit(hold=True, digest=hashlib.sha256(script).hexdigest())
    return world


def state_directory(directory, world, snapshot_at=None):
    """What a controller leaves that carried out ``world``'s commands in term 3."""
    store = Store(directory)
    store.blobs.put_many(SCRIPTS)
    log = [Entry(index, 3, EntryKind.COMMAND, c.encode(command)) for index, command in enumerate(world.log, 1)]
    store.segments.append(log)
    if snapshot_at is not None:
        early = Cluster()
        for command in world.log[:snapshot_at]:
            early = apply(early, command).cluster
        store.snapshots.write(snapshot_at, 3, [snapshot.dump(early)])
    store.hard_state.save(HardState(5, "a"))
    store.close()
    return directory


@pytest.fixture
def source(tmp_path, world):
    return state_directory(tmp_path / "source", world)


@pytest.fixture
def file(tmp_path, source):
    backup.create_from(source, tmp_path / "b.tar.gz", "linux")
    return tmp_path / "b.tar.gz"


def test_a_backup_restored_elsewhere_is_the_same_cluster_with_all_it_refers_to(tmp_path, world, file):
    told = backup.restore(file, tmp_path / "elsewhere")
    assert (told.cluster, told.index, told.term, told.jobs, told.blobs) == ("linux", len(world.log), 3, 6, 6)
    store = Store(tmp_path / "elsewhere")
    recovered = store.recovered()
    assert (recovered.hard_state, recovered.configuration) == (HardState(3, None), None)
    assert (recovered.snapshot_index, recovered.snapshot_term, recovered.entries) == (len(world.log), 3, ())
    assert snapshot.dump(read_back(store).cluster) == snapshot.dump(restored(world.cluster))
    assert sorted(map(store.blobs.get, store.blobs.digests())) == sorted(SCRIPTS)
    store.close()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
def test_what_root_restores_belongs_to_the_owner_of_the_directory_and_links_there_give_away_nothing(tmp_path, file):
    elsewhere, state = tmp_path / "elsewhere", tmp_path / "state"
    elsewhere.mkdir()
    state.mkdir()
    os.chown(state, 65534, 65534)
    backup.restore(file, state)
    assert {each.stat().st_uid for each in state.rglob("*")} == {65534}

    (state / "restoring.tmp").symlink_to(elsewhere)
    with pytest.raises(StorageError, match="restoring"):
        backup.restore(file, state, force=True)
    assert (elsewhere.stat().st_uid, list(elsewhere.iterdir())) == (0, [])


def test_a_restore_onto_a_new_machine_leaves_the_way_to_the_clients_slurm_conf_open(tmp_path, file):
    backup.restore(file, state := tmp_path / "lib" / "flurm")
    (usual := tmp_path / "usual").mkdir(0o755)
    assert state.stat().st_mode == usual.stat().st_mode
    assert [each.name for each in state.iterdir() if each.is_dir() and each.stat().st_mode & 0o077] == []


def test_a_snapshot_and_the_log_after_it_make_the_state(tmp_path, world):
    whole = state_directory(tmp_path / "log", world)
    split = state_directory(tmp_path / "split", world, snapshot_at=5)
    states = []
    for directory in (whole, split):
        store = Store(directory)
        states.append(snapshot.dump(read_back(store).cluster))
        store.close()
    assert states[0] == states[1] == snapshot.dump(world.cluster)


def test_scripts_that_only_the_log_has_are_in_the_backup(tmp_path):
    world, digest = World(), hashlib.sha256(b"in the log").hexdigest()
    world.do(c.SubmitJob(now_s=1, **asked(user_id=1001, digest=digest), hold=True, blobs={digest: b"in the log"}))
    backup.create_from(state_directory(tmp_path / "source", world), tmp_path / "b.tar.gz", "linux")
    backup.restore(tmp_path / "b.tar.gz", tmp_path / "elsewhere")
    assert BlobStore(tmp_path / "elsewhere" / "blobs").get(digest) == b"in the log"


def test_a_backup_is_readable_by_its_owner_only_and_says_what_it_is(file):
    assert file.stat().st_mode & 0o777 == 0o600
    assert backup.check(file).jobs == 6
    with tarfile.open(file) as tar:
        assert tar.getnames()[:2] == ["manifest.json", "snapshot"]


def test_a_backup_that_finds_no_room_leaves_the_old_one(tmp_path, source, monkeypatch):
    target = tmp_path / "b.tar.gz"
    target.write_bytes(b"the old one")

    def full(*_):
        raise OSError(28, os.strerror(28))

    monkeypatch.setattr(tarfile.TarFile, "addfile", full)
    with pytest.raises(StorageError, match="No space left"):
        backup.create_from(source, target, "linux")
    assert target.read_bytes() == b"the old one"
    assert not list(tmp_path.glob("*.tmp"))


def test_what_could_not_be_read_is_named_and_the_rest_is_saved(tmp_path, source):
    pack = next((source / "blobs" / "packs").glob("pack-*"))
    pack.write_bytes(pack.read_bytes().replace(b"echo 3", b"echo 8"))
    told = backup.create_from(source, tmp_path / "b.tar.gz", "linux")
    assert (told.blobs, told.missing) == (5, (hashlib.sha256(SCRIPTS[3]).hexdigest(),))
    assert backup.restore(tmp_path / "b.tar.gz", tmp_path / "elsewhere").jobs == 6


def test_a_job_that_goes_while_the_backup_is_taken_is_not_missed(tmp_path, source, world):
    store = Store(source)
    old = State(world.cluster, 9, 3)
    store.blobs.delete(hashlib.sha256(SCRIPTS[0]).hexdigest())
    world.kill(min(world.cluster.jobs))
    world.do(c.PurgeJobs(now_s=10**6, ids=(min(world.cluster.jobs),)))
    states = iter([old, State(world.cluster, 10, 3)])
    told = backup.create(store, tmp_path / "b.tar.gz", "linux", lambda: next(states))
    assert (told.index, told.jobs, told.missing) == (10, 5, ())
    store.close()


def untouched(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.name != "lock"}


def holds_the_same(data, whole):
    """Whether a changed bit changes nothing: a few of gzip's have no meaning, or another way to say the same."""
    try:
        return gzip.decompress(data) == gzip.decompress(whole)
    except (OSError, EOFError, zlib.error):
        return False


def test_a_backup_with_any_damage_is_refused_before_anything_is_touched(tmp_path, source, file):
    whole, before = file.read_bytes(), untouched(source)
    damaged = [whole[:size] for size in range(0, len(whole), len(whole) // 10)] + [whole[:-1]]
    damaged += [
        whole[:position] + bytes([whole[position] ^ 4]) + whole[position + 1 :]
        for position in range(20, len(whole), len(whole) // 20)
    ]
    for data in damaged:
        if holds_the_same(data, whole):
            continue
        file.write_bytes(data)
        for refused in (lambda: backup.check(file), lambda: backup.restore(file, source, force=True)):
            with pytest.raises(StorageError):
                refused()
        assert untouched(source) == before
    assert not (tmp_path / "source" / "restoring.tmp").exists()


def rebuilt(file, change):
    """The same archive with its members changed by ``change``, and no damage that gzip would notice."""
    with tarfile.open(file) as tar:
        members = {member.name: tar.extractfile(member).read() for member in tar}
    change(members)
    with tarfile.open(file, "w:gz") as tar:
        for name, content in members.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))


def a_blob(members):
    return next(name for name in members if name.startswith("blobs/"))


def drop_the_state_and_its_line(members):
    drop_with_its_line(members, "snapshot")


def drop_a_blob_and_its_line(members):
    drop_with_its_line(members, a_blob(members))


def drop_with_its_line(members, name):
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
        (lambda members: members.pop(a_blob(members)), "is missing"),
        (drop_a_blob_and_its_line, "lacks 1 blobs"),
        (lambda members: members.pop("manifest.json"), "manifest"),
        (lambda members: change_manifest(members, lambda m: m.update(format=9)), "has format 9"),
        (drop_the_state_and_its_line, "lists no state"),
    ],
)
def test_an_archive_that_somebody_changed_is_refused(tmp_path, file, change, problem):
    rebuilt(file, change)
    with pytest.raises(StorageError, match=problem):
        backup.restore(file, tmp_path / "elsewhere")
    assert [path.name for path in (tmp_path / "elsewhere").iterdir()] == ["lock"]


@pytest.mark.parametrize("packed", [".", "*", "snapshot manifest.json blobs/*", "manifest.json snapshot blobs"])
def test_who_has_packed_a_backup_anew_is_told_a_way_that_works(tmp_path, file, packed):
    (folder := tmp_path / "unpacked").mkdir()
    subprocess.run(f"tar xf ../{file.name} && tar czf ../{file.name} {packed}", shell=True, cwd=folder, check=True)
    with pytest.raises(backup.DamagedBackup, match="unpacked") as refusal:
        backup.check(file)
    subprocess.run(str(refusal.value).split("`")[1], shell=True, cwd=folder, check=True)
    assert backup.restore(tmp_path / "repacked.tar.gz", tmp_path / "elsewhere").jobs == 6


def test_nothing_is_restored_under_a_running_controller_or_over_a_state_unless_forced(tmp_path, source, file):
    before = untouched(source)
    with StateDirLock(source), pytest.raises(StateDirHeld):
        backup.restore(file, source, force=True)
    with pytest.raises(placing.NotEmpty, match="--force"):
        backup.restore(file, source)
    assert untouched(source) == before
    (source / "other").write_bytes(b"not storage's")
    backup.restore(file, source, force=True)
    (aside,) = source.glob("replaced-*")
    assert {path.name for path in aside.iterdir()} == set(placing.PARTS) - {placing.RESTORED_HISTORY}
    assert (source / "other").exists()
    store = Store(source)
    assert len(read_back(store).cluster.jobs) == 6
    store.close()


@pytest.mark.parametrize(("is_damaged", "given"), [(False, 3), (True, 2)])
def test_job_ids_that_were_given_after_the_backup_do_not_come_again(tmp_path, world, file, is_damaged, given):
    first = world.cluster.next_job_id
    for _ in range(3):
        world.submit(hold=True, digest=hashlib.sha256(SCRIPTS[0]).hexdigest())
    later = state_directory(tmp_path / "later", world, snapshot_at=len(world.log) - 1)
    if is_damaged:
        segment = max((path for path in (later / "raft").rglob("*") if path.is_file()), key=os.path.getsize)
        segment.write_bytes(b"\xff" * 64 + segment.read_bytes()[64:])
    backup.restore(file, later, force=True)
    store = Store(later)
    restored = read_back(store).cluster
    store.close()
    assert (len(restored.jobs), restored.next_job_id) == (6, first + given)


@pytest.mark.parametrize("renames", range(6))
def test_a_restore_that_was_cut_short_leaves_a_directory_that_does_not_open_until_it_is_repeated(
    source, file, renames, monkeypatch
):
    left, rename = [renames], Path.rename

    def dies(path, target):
        if left[0] == 0:
            raise OSError(errno.EIO, "the power went")
        left[0] -= 1
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", dies)
    with pytest.raises(StorageError, match="the power went"):
        backup.restore(file, source, force=True)
    monkeypatch.undo()
    with pytest.raises(StorageError, match="backup restore --force"):
        Store(source)
    backup.restore(file, source, force=True)
    store = Store(source)
    assert len(read_back(store).cluster.jobs) == 6
    store.close()


@pytest.mark.parametrize("tries", [(1,), (2,), (4,), (0, 2), (1, 3)])
def test_job_ids_do_not_come_again_after_restores_that_were_cut_short(tmp_path, world, file, tries, monkeypatch):
    for _ in range(3):
        world.submit(hold=True, digest=hashlib.sha256(SCRIPTS[0]).hexdigest())
    later, rename = state_directory(tmp_path / "later", world, snapshot_at=len(world.log) - 1), Path.rename
    for renames in tries:
        steps = iter([rename] * renames)
        with monkeypatch.context() as patch, pytest.raises(SystemExit):
            patch.setattr(Path, "rename", lambda *paths, steps=steps: next(steps, lambda *_: sys.exit())(*paths))
            backup.restore(file, later, force=True)
    backup.restore(file, later, force=True)
    with contextlib.closing(Store(later)) as store:
        assert read_back(store).cluster.next_job_id == world.cluster.next_job_id


def test_ctrl_c_leaves_no_state_half_replaced(source, file, monkeypatch):
    rename, keys = Path.rename, [signal.SIGINT]

    def interrupted(path, target):
        if keys:
            signal.raise_signal(keys.pop())
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", interrupted)
    with pytest.raises(KeyboardInterrupt):
        backup.restore(file, source, force=True)
    Store(source).close()


def test_a_directory_without_state_cannot_be_backed_up(tmp_path):
    with pytest.raises(StorageError, match="contains no cluster state"):
        backup.create_from(tmp_path, tmp_path / "b.tar.gz", "linux")


def test_a_controller_that_has_never_had_an_entry_replaces_no_backup(tmp_path, file):
    Store(tmp_path / "newcomer").close()
    with pytest.raises(StorageError, match="no cluster state yet"):
        backup.create_from(tmp_path / "newcomer", file, "linux")
    assert backup.check(file).jobs == 6


def test_a_restore_that_was_cut_short_is_named_also_where_it_has_taken_the_log_away(tmp_path, source, capsys):
    (source / "raft").rename(tmp_path / "aside")
    (source / "restoring").touch()
    assert flurm(["storage", "check", str(source)]) == 1
    assert "was interrupted" in capsys.readouterr().out
    with pytest.raises(StorageError, match="was interrupted"):
        backup.create_from(source, tmp_path / "b.tar.gz", "linux")


def test_a_backup_that_was_uncompressed_on_its_way_is_restored(tmp_path, file):
    (plain := tmp_path / "b.tar").write_bytes(gzip.decompress(file.read_bytes()))
    assert backup.restore(plain, tmp_path / "elsewhere") == backup.check(file)


def test_a_dash_is_not_taken_for_the_name_of_a_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert flurm(["backup", "create", "-"]) == 2


def test_a_file_that_is_no_backup_is_told_so(tmp_path):
    (tmp_path / "other.tar.gz").write_bytes(gzip.compress(b"hello"))
    with pytest.raises(backup.DamagedBackup):
        backup.check(tmp_path / "other.tar.gz")
    with pytest.raises(StorageError, match="No such file"):
        backup.check(tmp_path / "none.tar.gz")


def test_what_a_controller_with_snapshots_only_has_is_backed_up(tmp_path, world):
    SnapshotStore(tmp_path / "s" / "snapshots").write(40, 3, [snapshot.dump(world.cluster)])
    store = Store(tmp_path / "s")
    store.hard_state.save(HardState(3))
    assert read_back(store).index == 40
    store.close()


def test_a_backup_takes_the_place_of_an_older_one_and_of_no_other_file(tmp_path, source, file, capsys):
    config, empty, pipe = tmp_path / "flurm.toml", tmp_path / "empty", tmp_path / "pipe"
    config.write_text(text := f'[flurm]\nstate_dir = "{source}"\n')
    empty.touch()
    os.mkfifo(pipe)
    file.write_bytes(file.read_bytes()[:-20])
    done = [flurm(["backup", "create", "--config", str(config), str(each)]) for each in (file, empty, config, pipe)]
    assert (done, config.read_text(), pipe.is_fifo()) == ([0, 0, 1, 1], text, True)
    assert "is not a FLURM backup" in capsys.readouterr().err


@pytest.mark.parametrize("options", [[], ["--hold"]])
def test_jobs_are_held_where_that_is_asked_for(tmp_path, world, options):
    waiting = world.submit(digest=hashlib.sha256(SCRIPTS[0]).hexdigest())
    source, file, config = state_directory(tmp_path / "source", world), tmp_path / "b.tar.gz", tmp_path / "flurm.toml"
    backup.create_from(source, file, "linux")
    config.write_text(f'[flurm]\nstate_dir = "{source}"\n')
    assert flurm(["backup", "restore", "--force", *options, "--config", str(config), str(file)]) == 0
    store = Store(source)
    assert read_back(store).cluster.jobs[waiting].hold == ("user" if options else None)
    store.close()


def test_the_backup_of_another_cluster_is_restored_with_a_warning(tmp_path, source, file, capsys):
    config = tmp_path / "flurm.toml"
    for name, is_warned in (("blue", True), ("linux", False)):
        config.write_text(f'[flurm]\ncluster_name = "{name}"\nstate_dir = "{source}"\n')
        assert flurm(["backup", "restore", "--force", "--config", str(config), str(file)]) == 0
        assert ("is a backup of linux" in capsys.readouterr().err) == is_warned


def test_tokens_for_nodes_come_back_where_no_state_is_replaced(tmp_path, source):
    tokens = Cluster().join_tokens.set("cloud", JoinToken("cloud", 0, 1000, 5))
    with contextlib.closing(Store(source)) as store:
        backup.create(store, tmp_path / "b.tar.gz", "linux", lambda: State(Cluster(join_tokens=tokens), 7, 3))
    backup.restore(tmp_path / "b.tar.gz", tmp_path / "new disk")
    with contextlib.closing(Store(tmp_path / "new disk")) as store:
        assert read_back(store).cluster.join_tokens == tokens


def test_a_backup_clears_away_what_killed_ones_have_left_and_nothing_else(tmp_path, source, file):
    (config := tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{source}"\n')
    whole, under_way = file.read_bytes(), tmp_path / "today.tar.gz.9-0.tmp"
    with replacing(tmp_path / "monday.tar.gz"):
        (cut_short,) = tmp_path.glob("monday.tar.gz?*")
    left = {cut_short: whole[:-200], backup.on_its_way(source): whole}
    others = {
        tmp_path / "notes.71-3.tmp": b"mine",
        tmp_path / "lock.1-2.tmp": b"",
        source / "backup-20240115.tar.gz": whole,
    }
    for path, content in (left | others).items():
        path.write_bytes(content)
        os.utime(path, (0, 0))
    under_way.write_bytes(whole)
    assert flurm(["backup", "create", "--config", str(config), str(file)]) == 0
    assert [path for path in (*left, *others, under_way) if path.exists()] == [*others, under_way]


def test_a_restored_history_lies_in_the_order_of_its_keys(tmp_path, source):
    history = [b"page %d" % number for number in range(12)]
    backup.create_from(source, tmp_path / "b.tar.gz", "linux", history)
    backup.restore(tmp_path / "b.tar.gz", tmp_path / "new")
    assert [each.read_bytes() for each in sorted((tmp_path / "new" / placing.RESTORED_HISTORY).iterdir())] == history


def test_a_backup_beside_a_controller_that_is_starting_advises_to_wait(tmp_path, source, capsys):
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "{source}"\n')
    with StateDirLock(source):
        assert flurm(["backup", "create", "--config", str(tmp_path / "flurm.toml"), str(tmp_path / "new")]) == 1
    told = capsys.readouterr().err
    assert "Try again" in told and "stop that process" not in told


def test_a_file_that_does_not_begin_as_a_backup_may_be_one_that_is_wrapped(tmp_path):
    (tmp_path / "twice").write_bytes(gzip.compress(gzip.compress(b"manifest.json")))
    with pytest.raises(backup.DamagedBackup, match="undo that"):
        backup.check(tmp_path / "twice")


def test_a_backup_does_not_take_the_name_of_a_folder_that_is_missing(tmp_path, capsys):
    assert flurm(["backup", "create", f"{tmp_path}/nightly/"]) == 2
    assert "specify a file" in capsys.readouterr().err
