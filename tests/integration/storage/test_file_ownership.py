"""How commands and daemons that run as root treat files, directories and links of other users."""

import hashlib
import os
import sys

import pytest

from flurm.cli.daemons.daemon import DaemonError, PidFile
from flurm.cli.main import main as flurm
from flurm.cli.upgrades.upgrade import resolve_release
from flurm.client.scontrol.jobs import _write_file
from flurm.config import load
from flurm.config.directories import SYSTEM_DIRECTORIES
from flurm.core.records.cluster import Cluster
from flurm.storage import backup
from flurm.storage.errors import StorageError
from flurm.storage.lock import StateDirLock
from tests.support.config.config_files import load_toml
from tests.support.core.world import World
from tests.support.storage.builders import SCRIPTS, write_state_directory

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="changing a file's owner needs root")

USER = 65534


@pytest.fixture
def backup_file(tmp_path):
    """Return the path of a backup of a cluster with one held job per script."""
    world = World(begin=Cluster())
    for script in SCRIPTS:
        world.submit(hold=True, digest=hashlib.sha256(script).hexdigest())
    backup.create_offline(write_state_directory(tmp_path / "source", world), tmp_path / "b.tar.gz", "linux")
    return tmp_path / "b.tar.gz"


def test_root_does_not_write_script_through_other_users_link(tmp_path):
    (tmp_path / "users").mkdir()
    target, planted = tmp_path / "precious", tmp_path / "users" / "slurm-5.sh"
    target.write_text("precious")
    os.chown(planted.parent, USER, USER)
    planted.symlink_to(target)
    os.lchown(planted, USER, USER)
    with pytest.raises(PermissionError):
        _write_file(planted, b"new")
    planted.unlink()
    planted.hardlink_to(target)
    with pytest.raises(PermissionError):
        _write_file(planted, b"new")
    assert target.read_text() == "precious"


def test_empty_spool_of_a_service_account_does_not_move_the_spool_of_the_node(tmp_path, monkeypatch):
    monkeypatch.setattr(sys.modules[load.__module__], "SYSTEM_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setitem(SYSTEM_DIRECTORIES, "spool_dir", str(tmp_path / "spool"))
    monkeypatch.setitem(SYSTEM_DIRECTORIES, "log_dir", str(tmp_path / "log"))
    for subdir in ("spool", "state/spool"):
        (tmp_path / subdir).mkdir(parents=True)
    os.chown(tmp_path / "state/spool", 6817, 6817)
    assert load_toml(tmp_path, '[flurm]\nstate_dir = "state"').spool_dir == str(tmp_path / "spool")


def test_upgrade_to_bare_version_ignores_directory_owned_by_another_user(tmp_path, monkeypatch):
    (tmp_path / "0.2.0").mkdir()
    monkeypatch.chdir(tmp_path)
    os.chown(tmp_path / "0.2.0", 4711, 4711)
    assert resolve_release("0.2.0", tmp_path / "none") == "0.2.0"
    assert resolve_release("./0.2.0", tmp_path / "none") == str(tmp_path / "0.2.0")


def test_pid_file_symlink_of_untrusted_user_is_not_followed(tmp_path):
    target, run = tmp_path / "elsewhere", tmp_path / "run"
    target.write_text("of root")
    run.mkdir()
    (run / "d.pid").symlink_to(target)
    for path in (run, run / "d.pid"):
        os.chown(path, 65534, 65534, follow_symlinks=False)
    with pytest.raises(DaemonError, match=r"link d\.pid, which is owned by untrusted user 65534"):
        PidFile(run / "d.pid").acquire(print)
    assert target.read_text() == "of root"


@pytest.mark.old_machine_version
def test_root_restore_chowns_to_directory_owner_and_follows_no_symlinks(tmp_path, backup_file):
    elsewhere, state = tmp_path / "elsewhere", tmp_path / "state"
    elsewhere.mkdir()
    state.mkdir()
    os.chown(state, 65534, 65534)
    backup.restore(backup_file, state)
    assert {path.stat().st_uid for path in state.rglob("*")} == {65534}

    (state / "restoring.tmp").symlink_to(elsewhere)
    with pytest.raises(StorageError, match="restoring"):
        backup.restore(backup_file, state, force=True)
    assert (elsewhere.stat().st_uid, list(elsewhere.iterdir())) == (0, [])


def test_root_does_not_follow_untrusted_lock_symlink(tmp_path):
    elsewhere, state = tmp_path / "elsewhere", tmp_path / "state"
    elsewhere.write_text("of root")
    state.mkdir()
    (state / "lock").symlink_to(elsewhere)
    for item in (state, state / "lock"):
        os.chown(item, 65534, 65534, follow_symlinks=False)
    with pytest.raises(StorageError, match="link lock, which is owned by untrusted user 65534"):
        StateDirLock(state).acquire()
    assert (elsewhere.read_text(), elsewhere.stat().st_uid) == ("of root", 0)


def test_lock_created_by_root_belongs_to_directory_owner(tmp_path):
    os.chown(tmp_path, 65534, 65534)
    with StateDirLock(tmp_path):
        assert (tmp_path / "lock").stat().st_uid == 65534


def test_certificate_renewal_by_root_preserves_file_ownership(tmp_path):
    ca_dir = tmp_path / "certificates"
    assert flurm(["cert", "bootstrap", "--cluster", "blue", str(ca_dir), "ctl1", "ctl2"]) == 0
    for file in (ca_dir / "ctl1").iterdir():
        os.chown(file, 6817, 6818)
    assert flurm(["cert", "renew", "--ca", str(ca_dir), str(ca_dir / "ctl1")]) == 0
    assert {(file.stat().st_uid, file.stat().st_gid) for file in (ca_dir / "ctl1").iterdir()} == {(6817, 6818)}
