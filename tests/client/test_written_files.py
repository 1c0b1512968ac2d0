"""Files that commands write: through nobody else's links, and for nobody else's eyes where they hold secrets."""

from __future__ import annotations

import os
import stat
import subprocess

import pytest

from flurm.cli.main import main
from flurm.client.scontrol.jobs import _write_file
from flurm.client.wire.proxy import Recorder

USER = 65534


def test_a_script_is_written_over_the_old_one_and_through_ones_own_links(tmp_path):
    file = tmp_path / "script"
    file.write_text("longer than the new one")
    (tmp_path / "own").symlink_to(file)
    _write_file(tmp_path / "own", b"new")
    assert file.read_bytes() == b"new"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root works in a directory of somebody else")
def test_root_writes_no_script_through_a_link_of_somebody_else(tmp_path):
    (tmp_path / "users").mkdir()
    precious, planted = tmp_path / "precious", tmp_path / "users" / "slurm-5.sh"
    precious.write_text("precious")
    os.chown(planted.parent, USER, USER)
    planted.symlink_to(precious)
    os.lchown(planted, USER, USER)
    with pytest.raises(PermissionError):
        _write_file(planted, b"new")
    planted.unlink()
    planted.hardlink_to(precious)
    with pytest.raises(PermissionError):
        _write_file(planted, b"new")
    assert precious.read_text() == "precious"


def test_recorded_traffic_is_for_its_owner_alone(tmp_path):
    Recorder(tmp_path / "out", "flurm wire proxy").close()
    assert {stat.S_IMODE(each.stat().st_mode) for each in (tmp_path / "out").iterdir()} == {0o600}


@pytest.fixture
def small_disk(tmp_path):
    """With room for one page."""
    if subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=4k", "tmpfs", tmp_path], capture_output=True, check=False
    ).returncode:
        pytest.skip("mounting needs root")
    yield tmp_path
    subprocess.run(["umount", tmp_path], check=True)


def test_a_script_that_finds_no_room_leaves_the_old_one(small_disk):
    (file := small_disk / "script").write_text("old")
    with pytest.raises(OSError, match="No space left"):
        _write_file(file, b"new" * 100_000)
    assert file.read_text() == "old"


def test_completion_that_finds_no_room_names_its_file_and_leaves_none(small_disk, monkeypatch, capsys):
    (small_disk / "other").write_text("all of the room")
    monkeypatch.setenv("XDG_DATA_HOME", str(small_disk))
    assert main(["completion", "bash", "--install"]) == 1
    assert "completions/flurm: No space left" in capsys.readouterr().err
    assert not (small_disk / "bash-completion/completions/flurm").exists()


def test_a_manifest_that_finds_no_room_leaves_the_old_one(small_disk):
    (small_disk / "p").mkdir()
    for name in ("__init__", *(f"m{number}" for number in range(90))):
        (small_disk / f"p/{name}.py").touch()
    (small_disk / "release.toml").write_text("old")
    assert main(["release", "make", str(small_disk), "--version", "2", "--package", "p"]) == 1
    assert [(each.name, each.read_text()) for each in small_disk.glob("*.toml*")] == [("release.toml", "old")]
