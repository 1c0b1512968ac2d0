"""Commands write files safely: privately for secrets, and never partially."""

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


def test_script_overwrites_old_file_and_follows_own_symlink(tmp_path):
    file = tmp_path / "script"
    file.write_text("longer than the new one")
    (tmp_path / "own").symlink_to(file)
    _write_file(tmp_path / "own", b"new")
    assert file.read_bytes() == b"new"


def test_recorded_traffic_is_readable_only_by_owner(tmp_path):
    Recorder(tmp_path / "out", "flurm wire proxy").close()
    assert {stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "out").iterdir()} == {0o600}


@contextlib.contextmanager
def limit_file_size(max_bytes):
    """Limit files to `max_bytes` within the context, to simulate a full disk."""
    old_limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (max_bytes, old_limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, old_limits)


def read_files(directory):
    return {path.name: path.read_text() for path in directory.rglob("*") if path.is_file()}


def test_failed_script_write_keeps_old_file(tmp_path):
    (file := tmp_path / "script").write_text("old")
    with pytest.raises(OSError, match="File too large"), limit_file_size(10):
        _write_file(file, b"new" * 100)
    assert file.read_text() == "old"


def test_failed_completion_install_names_file_and_leaves_none(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    with limit_file_size(10):
        assert main(["completion", "bash", "--install"]) == 1
    assert "completions/flurm: File too large" in capsys.readouterr().err
    assert read_files(tmp_path) == {}


def test_failed_manifest_write_keeps_old_file(tmp_path, capsys):
    (tmp_path / "p").mkdir()
    (tmp_path / "p/__init__.py").touch()
    (tmp_path / "release.toml").write_text("old")
    with limit_file_size(10):
        assert main(["release", "make", str(tmp_path), "--version", "2", "--package", "p"]) == 1
    assert "File too large" in capsys.readouterr().err
    assert read_files(tmp_path) == {"__init__.py": "", "release.toml": "old"}


def test_failed_install_links_leaves_no_temporary_file(tmp_path, capsys):
    with limit_file_size(10):
        assert main(["install-links", str(tmp_path / "bin")]) == 1
    assert "File too large" in capsys.readouterr().err
    assert read_files(tmp_path) == {}


def test_key_creation_can_be_retried_with_same_pid_after_failure(tmp_path):
    with pytest.raises(ConfigError, match="File too large"), limit_file_size(10):
        create_key(str(tmp_path / "key"), "munge_key")
    create_key(str(tmp_path / "key"), "munge_key")
    assert [path.name for path in tmp_path.iterdir()] == ["key"]


def test_stale_temporary_file_with_same_pid_does_not_block_key_creation(tmp_path):
    (tmp_path / f".key.{os.getpid()}").write_text("half")
    create_key(str(tmp_path / "key"), "munge_key")
    assert [path.name for path in tmp_path.iterdir()] == ["key"]
