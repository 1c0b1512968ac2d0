"""Files that commands write: through nobody else's links, and for nobody else's eyes where they hold secrets."""

from __future__ import annotations

import contextlib
import os
import resource
import stat

import pytest

from flurm.cli.main import main
from flurm.client.scontrol.jobs import _write_file
from flurm.client.wire.proxy import Recorder
from flurm.config.errors import ConfigError
from flurm.config.munge_key import create_key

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


@contextlib.contextmanager
def room_for(size):
    """No file grows beyond that many bytes."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def files_in(directory):
    return {each.name: each.read_text() for each in directory.rglob("*") if each.is_file()}


def test_a_script_that_finds_no_room_leaves_the_old_one(tmp_path):
    (file := tmp_path / "script").write_text("old")
    with pytest.raises(OSError, match="File too large"), room_for(10):
        _write_file(file, b"new" * 100)
    assert file.read_text() == "old"


def test_completion_that_finds_no_room_names_its_file_and_leaves_none(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    with room_for(10):
        assert main(["completion", "bash", "--install"]) == 1
    assert "completions/flurm: File too large" in capsys.readouterr().err
    assert files_in(tmp_path) == {}


def test_a_manifest_that_finds_no_room_leaves_the_old_one(tmp_path, capsys):
    (tmp_path / "p").mkdir()
    (tmp_path / "p/__init__.py").touch()
    (tmp_path / "release.toml").write_text("old")
    with room_for(10):
        assert main(["release", "make", str(tmp_path), "--version", "2", "--package", "p"]) == 1
    assert "File too large" in capsys.readouterr().err
    assert files_in(tmp_path) == {"__init__.py": "", "release.toml": "old"}


def test_commands_that_find_no_room_leave_no_draft(tmp_path, capsys):
    with room_for(10):
        assert main(["install-links", str(tmp_path / "bin")]) == 1
    assert "File too large" in capsys.readouterr().err
    assert files_in(tmp_path) == {}


def test_a_key_that_found_no_room_is_made_at_the_next_start_with_the_same_process_id(tmp_path):
    with pytest.raises(ConfigError, match="File too large"), room_for(10):
        create_key(str(tmp_path / "key"), "munge_key")
    create_key(str(tmp_path / "key"), "munge_key")
    assert [each.name for each in tmp_path.iterdir()] == ["key"]


def test_the_draft_of_a_killed_process_with_the_same_id_is_not_in_the_way(tmp_path):
    (tmp_path / f".key.{os.getpid()}").write_text("half")
    create_key(str(tmp_path / "key"), "munge_key")
    assert [each.name for each in tmp_path.iterdir()] == ["key"]
