"""The check that no other user can modify the code that a unit or a command on the PATH runs."""

import os
import struct

import pytest

from flurm.cli.cluster.hosts.service import render_unit
from flurm.otp.upgrade import UpgradeError
from flurm.upgrade.trust import check_code, resolve_trusted

OWNERS, OTHER_ID = {0, os.geteuid()}, 54321


def grant(path, tag, rights):
    """Give a user (tag 2) or a group (tag 8) these rights through an ACL."""
    entries = sorted([(1, 7, 0), (tag, rights, OTHER_ID), (4, 5, 0), (0x10, 7, 0), (0x20, 5, 0)])
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
    try:
        os.setxattr(path, "system.posix_acl_access", acl)
    except (OSError, AttributeError) as error:
        pytest.skip(f"this file system has no POSIX ACLs: {error}")


@pytest.fixture
def package(tmp_path):
    (tmp_path / "lib/package").mkdir(mode=0o755, parents=True)
    (tmp_path / "lib").chmod(0o755)
    (tmp_path / "lib/package/code.py").touch(0o644)
    check_code([tmp_path / "lib/package", tmp_path / "lib/missing.zip"], OWNERS)
    return tmp_path / "lib/package"


@pytest.mark.parametrize("name", ["..", ".", "code.py"])
@pytest.mark.parametrize("tag", [2, 8])
def test_acl_that_lets_another_user_write_is_refused(package, name, tag):
    grant(package / name, tag, 7)
    with pytest.raises(UpgradeError, match="another user can modify"):
        check_code([package], OWNERS)


def test_missing_search_path_that_anyone_could_create_is_refused(package):
    package.parent.chmod(0o1777)
    check_code([package], OWNERS)
    with pytest.raises(UpgradeError, match="writable by other users"):
        check_code([package.parent / "missing.zip"], OWNERS)


@pytest.mark.parametrize("name", ["flurm.service", "flurmd.service"])
def test_unit_lets_jobs_lock_memory_and_quotes_its_variables(name):
    lines = render_unit(name, ["python"], {"LD_LIBRARY_PATH": "/a b/100%\nUser=x"}).splitlines()
    assert {"LimitMEMLOCK=infinity", 'Environment="LD_LIBRARY_PATH=/a b/100%%\\nUser=x"'} <= set(lines)


def test_upgrade_refuses_a_release_that_another_user_can_write_through_an_acl(package):
    assert resolve_trusted(package, package) == package
    grant(package / "code.py", 2, 7)
    with pytest.raises(UpgradeError, match="has an ACL"):
        resolve_trusted(package, package)
