"""Tests of which MUNGE socket clients are configured to use."""

import socket
from pathlib import Path

import pytest

from flurm.config import (
    Config,
    builtin_munge_socket_path,
    load_or_create_munge_key,
    munge_socket_path,
    render_slurm_conf,
)
from flurm.config import munge_key as module
from flurm.config.munge_key import is_munged_key_unreadable


@pytest.fixture
def system_munge(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Fake the system's MUNGE key and socket path, and return their directory."""
    (tmp_path / "munge.key").write_bytes(bytes(128))
    (tmp_path / "munge.key").chmod(0o400)
    monkeypatch.setattr(module, "SYSTEM_KEY", str(tmp_path / "munge.key"))
    monkeypatch.setattr(module, "SYSTEM_SOCKET", str(tmp_path / "socket"))
    return tmp_path


def create_socket_file(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.bind(str(path))


def test_configured_socket_is_used():
    config = Config(state_dir="/s", munge_socket="/m/socket")
    assert munge_socket_path(config) == builtin_munge_socket_path(config) == "/m/socket"
    assert "AuthInfo=socket=/m/socket\n" in render_slurm_conf(config)


def test_system_munged_is_used_if_it_has_same_key(system_munge):
    create_socket_file(system_munge / "socket")
    assert munge_socket_path(Config(state_dir="/s")) == str(system_munge / "socket")


def test_builtin_socket_is_used_without_munged(system_munge):
    assert munge_socket_path(Config(state_dir="/s")) == "/s/munge.socket.2"


def test_builtin_socket_is_used_if_munged_has_another_key(system_munge):
    create_socket_file(system_munge / "socket")
    (system_munge / "munge.key").unlink()
    assert munge_socket_path(Config(state_dir="/s")) == "/s/munge.socket.2"
    assert "AuthInfo=socket=/s/munge.socket.2\n" in render_slurm_conf(Config(state_dir="/s"))


@pytest.mark.parametrize("settings", [{}, {"munge_key": "/k"}, {"munge_socket": "/m"}, {"auth_type": "slurm"}])
def test_unreadable_key_is_detected_if_munged_runs_and_nothing_is_configured(system_munge, monkeypatch, settings):
    config = Config(state_dir="/s", **settings)
    monkeypatch.setattr(module.os, "access", lambda path, mode: False)
    assert not is_munged_key_unreadable(config)
    create_socket_file(system_munge / "socket")
    assert is_munged_key_unreadable(config) is (not settings)
    monkeypatch.setattr(module.os, "access", lambda path, mode: True)
    assert not is_munged_key_unreadable(config)


def test_system_munged_is_still_used_after_dropping_to_slurm_user(system_munge, monkeypatch):
    create_socket_file(system_munge / "socket")
    load_or_create_munge_key(Config(state_dir="/s"))
    monkeypatch.setattr(module.os, "access", lambda path, mode: False)
    assert munge_socket_path(Config(state_dir="/s")) == str(system_munge / "socket")
