"""Which files change owner when a daemon switches to another user."""

import os
import pwd

import pytest

from flurm.cli.daemons.daemon import DaemonError, DaemonUser

NOBODY = "nobody"


def test_unknown_user_error_names_config_key():
    with pytest.raises(DaemonError, match="SlurmUser=no-such-user: there is no such user on this host"):
        DaemonUser("no-such-user", "SlurmUser")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to change file owners")
def test_directory_is_chowned_recursively_except_link_targets(tmp_path):
    target, state = tmp_path / "secret", tmp_path / "state"
    target.write_text("of root")
    (state / "raft").mkdir(parents=True)
    (state / "raft" / "log").write_text("")
    os.link(target, state / "hard")
    (state / "soft").symlink_to(target)
    DaemonUser(NOBODY, "SlurmUser").chown_tree(state)
    uid = pwd.getpwnam(NOBODY).pw_uid
    assert {(state / name).stat().st_uid for name in (".", "raft", "raft/log")} == {uid}
    assert target.stat().st_uid == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to change file owners")
def test_directory_replaced_by_users_symlink_is_rejected(tmp_path):
    target, home = tmp_path / "elsewhere", tmp_path / "home"
    uid = pwd.getpwnam(NOBODY).pw_uid
    target.mkdir()
    (target / "file").write_text("of root")
    home.mkdir()
    (home / "state").symlink_to(target)
    for path in (home, home / "state"):
        os.chown(path, uid, -1, follow_symlinks=False)
    with pytest.raises(PermissionError, match=f"link state, which is owned by untrusted user {uid}"):
        DaemonUser(NOBODY, "SlurmUser").chown_tree(home / "state")
    assert {path.stat().st_uid for path in (target, target / "file")} == {0}


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to change file owners")
def test_missing_directory_and_parents_are_created_for_user(tmp_path):
    DaemonUser(NOBODY, "SlurmUser").chown_tree(tmp_path / "a" / "b")
    uid = pwd.getpwnam(NOBODY).pw_uid
    assert [(tmp_path / name).stat().st_uid for name in (".", "a", "a/b")] == [0, uid, uid]
