"""Tests of the entries and limits of a snapshot, and of the validation of manifests."""

import os
import zlib

import pytest

from flurm.cli.job_commands import parse_job_args
from flurm.client.errors import CommandError
from flurm.client.sync.scan import FileChangedError, scan
from protocol import code_snapshots as wire
from protocol.code_snapshots import File, InvalidSnapshotError, Limits, Manifest
from tests.support.code_snapshots import snapshot_of, write_tree


def test_links_are_kept_only_if_they_stay_inside(tmp_path):
    root = write_tree(tmp_path / "code", {"lib/a.py": ""})
    links = {"lib/absolute": root / "lib/a.py", "lib/top": "..", "loop": "loop", "up": "..", "out": "/etc/passwd"}
    for name, target in (links | {"chain": "lib/top/.."}).items():
        (root / name).symlink_to(target)
    os.mkfifo(root / "pipe")
    snapshot = snapshot_of(root, {})
    assert snapshot.tree.links == {"lib/absolute": "a.py", "lib/top": "..", "loop": "loop"}
    assert sorted(snapshot.tree.outside_links) == ["chain", "out", "up"]
    assert wire.decode_manifest(snapshot.digest, snapshot.packed_manifest).files == [File(b"lib/a.py", 0, False, ())]


def test_small_tree_needs_no_limits(tmp_path):
    assert scan(write_tree(tmp_path, {"a.py": "x"}), pytest.fail).sizes == {"a.py": 1}


def test_size_error_names_the_largest_files(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.client.sync.scan.SMALL_TREE_BYTES", 1024)
    write_tree(tmp_path, {"a.py": "x", "runs/last.ckpt": "x" * 3072, "runs/best.ckpt": "x" * 2048})
    with pytest.raises(CommandError) as error:
        scan(tmp_path, lambda: Limits(4096, 10, 0))
    assert " ".join(str(error.value).split()).startswith(
        f"--sync: {tmp_path} has 5 KiB, and the limit is 4 KiB (sync_max_size). The largest files are: "
        "3 KiB runs/last.ckpt 2 KiB runs/best.ckpt 1 bytes a.py The largest directories are: 5 KiB runs/ List"
    )


def test_count_error_names_the_fullest_directories(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.client.sync.scan.SMALL_TREE_FILES", 4)
    write_tree(tmp_path, {f"venv/{number}": "" for number in range(12)})
    with pytest.raises(CommandError, match=r"13 files, and the limit is 10 .*\nMost files are in:\n +12  venv/"):
        scan(tmp_path, lambda: Limits(4096, 10, 0))


def test_file_may_grow_but_not_change_before_its_upload(tmp_path):
    snapshot = snapshot_of(tmp_path, {"log": "one"})
    (digest,) = snapshot.manifest.chunk_sizes()
    (tmp_path / "log").write_text("one two")
    assert wire.open_chunk(digest, *snapshot.read_chunks([digest])) == b"one"
    (tmp_path / "log").write_text("two")
    with pytest.raises(FileChangedError):
        list(snapshot.read_chunks([digest]))


def empty(path):
    return File(path, 0, False, ())


@pytest.mark.parametrize(
    "manifest",
    [
        *(Manifest([], [empty(path)], []) for path in (b"../a", b"/a", b"..", b"", b"a\0", b"a/b", b"a" * 256)),
        Manifest([b"a", b"a/.."], [], []),
        Manifest([b"a"], [empty(b"a")], []),
        Manifest([], [empty(b"a/b")], [(b"a", b".")]),
        *(Manifest([b"a"], [], [(b"a/b", target)]) for target in (b"/etc", b"../..", b"c/../..", b"c/..", b"")),
        Manifest([], [File(b"a", 1, False, ())], []),
        Manifest([b"a"], [], [], [1, 2]),
        Manifest([b"a"], [], [], [-1]),
    ],
    ids=repr,
)
def test_manifest_that_could_escape_or_is_inconsistent_is_refused(manifest):
    with pytest.raises(InvalidSnapshotError):
        wire.decode_manifest(*wire.encode_manifest(manifest))


@pytest.mark.parametrize("packed", [b"", zlib.compress(bytes(1 << 20)), zlib.compress(b"a") + b"padding"], ids=len)
def test_chunk_that_is_cut_off_too_large_or_padded_is_refused(packed):
    with pytest.raises(InvalidSnapshotError):
        wire.decompress(packed, wire.CHUNK_BYTES)


@pytest.mark.parametrize(
    ("line", "directory", "command"),
    [
        ("--sync python a.py", None, "python a.py"),
        ("--sync . python a.py", ".", "python a.py"),
        ("--sync src -c 2 python a.py", "src", "python a.py"),
        ("--sync=src python a.py", "src", "python a.py"),
        ("--sync sh a.sh", None, "sh a.sh"),
        ("--sync ./run.sh now", None, "./run.sh now"),
        ("--sync ../typo python a.py", "../typo", "python a.py"),
        ("--sync -- src x", None, "src x"),
    ],
)
def test_directory_after_sync_is_told_from_the_command(tmp_path, monkeypatch, line, directory, command):
    monkeypatch.chdir(write_tree(tmp_path, {"src/a.py": "", "sh/a.sh": "", "run.sh": ""}))
    options, words = parse_job_args(line.split())
    assert (dict(options)["sync"], words) == (directory, command.split())
