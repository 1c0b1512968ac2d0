"""Tests of the files that a snapshot includes, and of the validation of manifests."""

import os
import random
import shutil
import subprocess
import zlib

import pytest

from flurm.cli.job_commands import parse_job_args
from flurm.client.errors import CommandError
from flurm.client.sync.scan import FileChangedError, scan
from protocol import code_snapshots as wire
from protocol.code_snapshots import File, InvalidSnapshotError, Limits, Manifest
from tests.support.code_snapshots import LIMITS, snapshot_of, write_tree

PATHS = ("a.py", "a.log", "b c", "x/a.py", "x/a.log", "x/x/a.py", "x/y/a.log", "y/x", "y/z/x/a.py", "y/z/#b", "z/a.py")
PATTERNS = (
    "*", "*/", "*.log", "*.py", "x", "x/", "/x", "x/*", "x/**", "**/x", "y/**/a.py", "x/y", "/*", "z/", "a.[lp]*",
    "b c", "\\#b", "# x", "?", "**/z/x/", "/a.py", "[", "x/*.py", "*/a.py", "a.py  ", "**",
)  # fmt: skip


def files_of(root):
    return {path for path in scan(root, LIMITS).sizes if not path.endswith("ignore")}


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_random_ignore_files_select_the_same_files_as_in_git(tmp_path):
    rng, cases = random.Random(1), {}
    for number in range(150):
        rules = {
            f"{directory}.gitignore": "\n".join(rng.choice(["", "!"]) + item for item in rng.sample(PATTERNS, 3))
            for directory in ("", "x/", "y/")
        }
        cases[str(number)] = rules
        write_tree(tmp_path / str(number), dict.fromkeys(PATHS, "") | rules)
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    command = ["git", "-c", "core.excludesFile=", "ls-files", "-zo", "--exclude-standard"]
    listed = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout.split("\0")
    different = files_of(tmp_path) ^ {path for path in listed if path and not path.endswith("ignore")}
    assert not different, cases[min(different).partition("/")[0]]


def test_flurmignore_overrides_every_gitignore(tmp_path):
    rules = {".gitignore": "data/\n*.tmp", ".flurmignore": "!data/\nnotes.*", "doc/.gitignore": "!notes.md"}
    write_tree(tmp_path, rules | dict.fromkeys(["data/a.csv", "data/b.tmp", "doc/notes.md", ".git/config"], ""))
    assert files_of(tmp_path) == {"data/a.csv"}


def test_subdirectory_inherits_the_rules_of_its_repository(tmp_path):
    rules = {".gitignore": "*.ckpt\n/exp/out", ".git/info/exclude": "secret"}
    write_tree(tmp_path, rules | dict.fromkeys(["exp/a.py", "exp/a.ckpt", "exp/out/b", "exp/secret"], ""))
    assert files_of(tmp_path / "exp") == {"a.py"}


def test_directory_that_its_repository_ignores_is_sent_whole(tmp_path):
    write_tree(tmp_path, {".gitignore": "*", ".git/config": "", "exp/a.py": ""})
    assert files_of(tmp_path / "exp") == {"a.py"}


def test_hidden_files_of_the_home_directory_are_left_out(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    write_tree(tmp_path, dict.fromkeys([".ssh/id_ed25519", ".netrc", "a.py", "exp/.env"], ""))
    assert files_of(tmp_path) == {"a.py", "exp/.env"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_ignore_file_is_read_as_editors_save_it(tmp_path, encoding, newline):
    rules = newline.join(["données/", "*.key", ""]).encode(encoding)
    write_tree(tmp_path, {".flurmignore": rules, "données/a": "", "a.key": "", "a.py": ""})
    assert files_of(tmp_path) == {"a.py"}


def test_ignore_file_in_an_unknown_encoding_is_refused(tmp_path):
    write_tree(tmp_path, {".gitignore": "*.key\n".encode("utf-16-le")})
    with pytest.raises(CommandError, match=r"\.gitignore contains NUL bytes; save it as UTF-8"):
        scan(tmp_path, LIMITS)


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


def test_size_error_names_the_largest_files(tmp_path):
    write_tree(tmp_path, {"a.py": "x", "runs/last.ckpt": "x" * 3072, "runs/best.ckpt": "x" * 2048})
    with pytest.raises(CommandError) as error:
        scan(tmp_path, Limits(4096, 10, 0))
    assert " ".join(str(error.value).split()).startswith(
        f"--sync: {tmp_path} has 5 KiB, and the limit is 4 KiB (sync_max_size). The largest files are: "
        "3 KiB runs/last.ckpt 2 KiB runs/best.ckpt 1 bytes a.py The largest directories are: 5 KiB runs/ List"
    )


def test_count_error_names_the_fullest_directories(tmp_path):
    write_tree(tmp_path, {f"venv/{number}": "" for number in range(12)})
    with pytest.raises(CommandError, match=r"13 files, and the limit is 10 .*\nMost files are in:\n +12  venv/"):
        scan(tmp_path, Limits(4096, 10, 0))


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
