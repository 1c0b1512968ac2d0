"""Permission checks on upgrade requests to flurmd and on release directories."""

import fcntl
import os
from types import SimpleNamespace

import pytest

from flurm.node.upgrade_requests import PREFIX, serve_requests
from flurm.otp.release import build_release
from flurm.otp.upgrade import UpgradeError
from flurm.upgrade.catalog import Catalog
from flurm.upgrade.handover import ReleaseLocation

OTHER_ID = 54321
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="creating another user's file needs root")


@pytest.fixture
def release(tmp_path):
    (package := tmp_path / "parent/release/flurm").mkdir(parents=True)
    (package / "__init__.py").touch()
    (tmp_path / "library.py").touch()
    (package.parent / "library.py").symlink_to(tmp_path / "library.py")
    build_release(package.parent, "flurm", "9.0", ["flurm"])
    assert Catalog(tmp_path).find(str(package.parent)).version == "9.0"
    return package.parent


@pytest.mark.parametrize("name", ["..", ".", "flurm/__init__.py", "library.py"])
@pytest.mark.parametrize(
    "expose",
    [
        pytest.param(lambda path: path.chmod(0o757), id="world"),
        pytest.param(lambda path: (os.chown(path, 0, OTHER_ID), path.chmod(0o775)), id="group", marks=needs_root),
        pytest.param(lambda path: os.chown(path, OTHER_ID, 0), id="owner", marks=needs_root),
    ],
)
def test_release_that_another_user_can_modify_is_refused(tmp_path, release, name, expose):
    expose(release / name)
    with pytest.raises(UpgradeError, match="another user can modify"):
        Catalog(tmp_path).find(str(release))


def test_release_whose_files_were_replaced_is_no_rollback_target(tmp_path, release):
    (release / "flurm/__init__.py").write_text("edited = True")
    with pytest.raises(UpgradeError, match=r"a rollback needs the files of release 9\.0"):
        Catalog(tmp_path).check_intact(ReleaseLocation("9.0", str(release)))


@pytest.mark.parametrize(
    ("change", "reply"),
    [
        pytest.param(lambda fd: None, b'{"value":"done"}\n', id="own"),
        pytest.param(lambda fd: os.fchown(fd, OTHER_ID, 0), b"", id="other user", marks=needs_root),
        pytest.param(lambda fd: os.fchmod(fd, 0o666), b"", id="writable by others"),
        pytest.param(lambda fd: fcntl.flock(fd, fcntl.LOCK_UN), b"", id="abandoned"),
    ],
)
def test_flurmd_executes_only_waiting_requests_of_its_own_user(tmp_path, change, reply):
    with (tmp_path / f"{PREFIX}1").open("w+b", buffering=0) as file:
        os.fchmod(file.fileno(), 0o600)
        fcntl.flock(file, fcntl.LOCK_EX)
        file.write(b'{"action": "rollback"}\n')
        change(file.fileno())
        serve_requests(tmp_path, SimpleNamespace(rollback=lambda *_: "done"))
        assert file.read() == reply


@pytest.mark.parametrize(("mode", "owner"), [(0o777, -1), pytest.param(0o1777, OTHER_ID, marks=needs_root)])
def test_chain_through_a_link_that_another_user_controls_is_refused(tmp_path, release, mode, owner):
    (shared := tmp_path / "shared").mkdir()
    (shared / "link").symlink_to("../library.py")
    (tmp_path / "link").symlink_to(shared / "link")
    (release / "other.py").symlink_to(tmp_path / "link")
    Catalog(tmp_path).find(str(release))
    shared.chmod(mode)
    os.lchown(shared / "link", owner, -1)
    with pytest.raises(UpgradeError, match="another user can modify"):
        Catalog(tmp_path).find(str(release))
