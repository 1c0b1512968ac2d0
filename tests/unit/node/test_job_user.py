"""A node of a joined cluster gives a job the account that has its user's name here, and never a system account."""

import pwd

import pytest

from flurm.node.daemon import job_user
from flurm.slurm import name_service
from flurm.slurm.launch.spec import LaunchSpec
from flurm.slurm.local_accounts import ThisHost
from flurm.util.user_names import NO_ACCOUNT_ID
from protocol.auth.authenticator import Authenticator, NoneSigner, UserNameConflict
from protocol.auth.identity import Identity, Origin
from protocol.flurm_extensions import encode_other_homes
from protocol.messages.common import UserIdentity
from protocol.messages.credentials import CredentialBody

UIDS = {"root": 0, "toor": 0, "postgres": 110, "nobody": 65534, "bob": 1001, "alice": 1002, "alias": 1002}
ENTRIES = [pwd.struct_passwd((name, "x", uid, uid, "", f"/data/{name}", "/bin/sh")) for name, uid in UIDS.items()]


@pytest.fixture
def node(monkeypatch):
    def local_entry(user):
        return next((entry for entry in ENTRIES if user in (entry.pw_name, entry.pw_uid)), None)

    monkeypatch.setattr(name_service, "local_entry", local_entry)
    monkeypatch.setattr(name_service, "groups_of", lambda uid: name_service.UserGroups((uid, 1200)))
    monkeypatch.setattr(name_service, "gid_of", {"vision": 1200, "sudo": 27}.get)
    authority = Authenticator(NoneSigner(0, 0, "n1"))
    authority.host = ThisHost("n1")
    return authority


def credential(name, gid=1001, **fields):
    groups = {"gids": [1001, 1100, 27], "gr_names": [name, "vision", "sudo"]}
    return CredentialBody(id=UserIdentity(1001, gid, name, **groups, **fields))


@pytest.mark.parametrize(("gid", "expected"), [(1001, 1002), (1100, 1200), (27, 1002)])
def test_job_gets_the_uid_and_only_the_groups_that_its_user_has_here(node, gid, expected):
    user = job_user.translate_credential(credential("alice", gid), node).id
    assert (user.uid, user.gid, user.gids, user.pw_dir) == (1002, expected, [1002, 1200], "/data/alice")


@pytest.mark.parametrize("name", ["root", "toor", "postgres", "nobody", "alias", "unknown"])
def test_name_never_maps_to_root_a_system_account_or_another_users_uid(node, name):
    assert job_user.translate_sender(Identity(1001, 1001, name=name)).uid == NO_ACCOUNT_ID
    with pytest.raises(UserNameConflict, match=f"{name} has no account on n1"):
        job_user.check_job_user(job_user.translate_credential(credential(name), node), node)


def test_uid_without_a_name_on_its_host_is_nobody_here(node):
    assert job_user.translate_sender(Identity(1001, 1001, origin=Origin("n2", 1001, 1001))).uid == NO_ACCOUNT_ID


def test_paths_move_to_the_local_home_unless_the_other_one_exists_here(node, tmp_path):
    sent = credential("alice", pw_dir="/missing/alice", pw_gecos=encode_other_homes([str(tmp_path)]))
    spec = LaunchSpec(
        job_id=1, uid=1002, gid=1002, script=b"", home="/data/alice", work_dir="/missing/alice/x",
        std_out=f"{tmp_path}/out", environment=("PATH=/missing/alice/bin:/missing/alice2:/x/missing/alice",),
    )  # fmt: skip
    moved = job_user.with_local_home(spec, job_user.translate_credential(sent, node))
    assert (moved.work_dir, moved.std_out) == ("/data/alice/x", spec.std_out)
    assert moved.environment == ("PATH=/data/alice/bin:/missing/alice2:/x/missing/alice",)
