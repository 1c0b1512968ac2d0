"""Becoming another user: what is given to it, and what is not."""

from __future__ import annotations

import os
import pwd

import pytest

from flurm.cli.daemons.daemon import DaemonError, User

NOBODY = "nobody"


def test_a_user_that_does_not_exist_is_named_with_the_key_that_names_it():
    with pytest.raises(DaemonError, match="SlurmUser=no-such-user: there is no such user on this host"):
        User("no-such-user", "SlurmUser")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
def test_a_directory_is_given_with_all_in_it_but_for_links_to_what_lies_elsewhere(tmp_path):
    elsewhere, state = tmp_path / "secret", tmp_path / "state"
    elsewhere.write_text("of root")
    (state / "raft").mkdir(parents=True)
    (state / "raft" / "log").write_text("")
    os.link(elsewhere, state / "hard")
    (state / "soft").symlink_to(elsewhere)
    User(NOBODY, "SlurmUser").own_directory(state)
    uid = pwd.getpwnam(NOBODY).pw_uid
    assert {(state / name).stat().st_uid for name in (".", "raft", "raft/log")} == {uid}
    assert elsewhere.stat().st_uid == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
def test_a_directory_that_its_user_put_a_link_in_place_of_gives_the_user_nothing(tmp_path):
    elsewhere, home = tmp_path / "elsewhere", tmp_path / "home"
    uid = pwd.getpwnam(NOBODY).pw_uid
    elsewhere.mkdir()
    (elsewhere / "file").write_text("of root")
    home.mkdir()
    (home / "state").symlink_to(elsewhere)
    for each in (home, home / "state"):
        os.chown(each, uid, -1, follow_symlinks=False)
    with pytest.raises(PermissionError, match=f"link state, which is owned by untrusted user {uid}"):
        User(NOBODY, "SlurmUser").own_directory(home / "state")
    assert {each.stat().st_uid for each in (elsewhere, elsewhere / "file")} == {0}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
def test_a_directory_that_is_missing_is_made_for_its_user_with_those_above_it(tmp_path):
    User(NOBODY, "SlurmUser").own_directory(tmp_path / "a" / "b")
    uid = pwd.getpwnam(NOBODY).pw_uid
    assert [(tmp_path / name).stat().st_uid for name in (".", "a", "a/b")] == [0, uid, uid]
