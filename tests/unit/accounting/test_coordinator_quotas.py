"""A coordinator's changes hold in her accounts, and reach neither a quota nor another account."""

import pytest

from flurm.core.effects import Done
from flurm.core.records.enums import Refusal
from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.constants import INFINITE64, MessageType
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno
from tests.support.accounting.harness import user_filter
from tests.support.accounting.lab import AccountingLab
from tests.support.core.shared_lab import CAROL
from tests.support.core.world import ALICE, BOB, ROOT


@pytest.fixture
def lab(tmp_path):
    """Alice coordinates vision, with video below it and clips below that. Bob is in vision and in `default`."""
    lab = AccountingLab(tmp_path)
    for uid in (ALICE, BOB, CAROL):
        lab.kill(lab.sbatch(uid), uid)
    lab.add("vision", "alice", "bob")
    lab.add("default", "alice", "bob")
    lab.add("video", parent="vision")
    lab.add("clips", parent="video")
    lab.add_coordinator("vision", "alice")
    yield lab
    lab.store.close()


def commit(lab, uid, msg_type, record):
    client = lab.client(uid)
    client(msg_type, record)
    client()


def cond(account, user=None):
    return w.DbAssocCond([account], user_list=[user] if user else None)


def limit_gpus(lab, uid, gpus, account, user=None):
    """Set the GPUs in an association's GrpTRES, or clear them with INFINITE64."""
    record = w.DbAssocMembers(grp_tres=f"{lab.registry().tres['gres/gpu'].id}={gpus}")
    commit(lab, uid, Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(cond(account, user), record))


def count_started(lab, uid, account):
    lab.sbatch(uid, array_inx="1-8", account=account)
    return len(lab.cycle())


def assert_refused(lab, change):
    before = lab.registry()
    with pytest.raises(PersistentRpcError, match="quota") as error:
        change()
    assert (error.value.code, lab.registry()) == (Errno.ESLURM_ACCESS_DENIED, before)


def test_her_limit_holds_in_her_account_only(lab):
    limit_gpus(lab, ALICE, 1, "vision", "bob")
    assert (count_started(lab, BOB, "vision"), count_started(lab, BOB, "default")) == (1, 7)


def test_limit_of_a_user_whom_she_adds_does_not_block_other_accounts(lab):
    record = w.DbAssocMembers(acct="vision", cluster="cluster", user="carol", grp_tres="1=0")
    commit(lab, ALICE, Dbd.DBD_ADD_ASSOCS, w.DbdAssocs([record]))
    assert (count_started(lab, CAROL, "vision"), count_started(lab, CAROL, "default")) == (0, 8)


def test_her_limit_does_not_replace_the_per_user_quota(lab):
    lab.set_quota("per-user", gpus=2)
    limit_gpus(lab, ALICE, 8, "vision", "alice")
    assert (count_started(lab, ALICE, "vision"), lab.quotas()["alice"].limits) == (2, {"gpus": 2})


def test_limit_in_a_further_account_does_not_raise_a_users_quota(lab):
    lab.set_quota("user alice", gpus=2)
    lab.add("video", "alice", as_uid=ALICE)
    limit_gpus(lab, ALICE, 8, "video", "alice")
    assert count_started(lab, ALICE, "video") == 2


@pytest.mark.parametrize("gpus", [INFINITE64, 0, 8])
@pytest.mark.parametrize(("target", "row"), [("user bob", ("vision", "bob")), ("account video", ("video",))])
def test_she_cannot_change_a_quota(lab, target, row, gpus):
    lab.set_quota(target, gpus=2)
    assert_refused(lab, lambda: limit_gpus(lab, ALICE, gpus, *row))


@pytest.mark.parametrize(
    ("target", "msg_type", "record"),
    [
        ("account video", Dbd.DBD_REMOVE_ASSOCS, cond("video")),
        ("account clips", Dbd.DBD_REMOVE_ASSOCS, cond("video")),
        (
            "account video",
            Dbd.DBD_MODIFY_ASSOCS,
            w.DbdModifyAssocs(cond("clips"), w.DbAssocMembers(parent_acct="vision")),
        ),
        ("user ben", Dbd.DBD_REMOVE_USERS, user_filter("ben")),
    ],
    ids=["account", "its parent", "move", "user"],
)
def test_she_cannot_remove_what_holds_a_quota(lab, target, msg_type, record):
    lab.add("vision", "ben")
    assert lab.set_quota(target, gpus=2) == Done()
    assert_refused(lab, lambda: commit(lab, ALICE, msg_type, record))


def test_she_can_remove_a_user_whose_quota_remains(lab):
    lab.add("video", "bob", as_uid=ALICE)
    lab.set_quota("user bob", gpus=2)
    commit(lab, ALICE, Dbd.DBD_REMOVE_ASSOCS, cond("video", "bob"))
    assert (lab.registry().association("cluster", "video", "bob"), count_started(lab, BOB, "default")) == (None, 2)


@pytest.mark.parametrize("row", [("vision", "bob"), ("video",)])
def test_she_can_change_and_clear_her_own_limits(lab, row):
    before = lab.registry().association("cluster", *row)
    for gpus in (1, 4, INFINITE64):
        limit_gpus(lab, ALICE, gpus, *row)
    assert lab.registry().association("cluster", *row) == before


@pytest.mark.parametrize("command", ["quota", "sacctmgr"])
def test_administrator_turns_her_limit_into_a_quota(lab, command):
    limit_gpus(lab, ALICE, 1, "vision", "bob")
    if command == "quota":
        lab.set_quota("user bob", gpus=3)
    else:
        limit_gpus(lab, ROOT, 3, "vision", "bob")
    assert count_started(lab, BOB, "default") == 3
    assert_refused(lab, lambda: limit_gpus(lab, ALICE, 1, "vision", "bob"))


def test_unsetting_a_users_quota_keeps_her_limit(lab):
    limit_gpus(lab, ALICE, 1, "vision", "bob")
    lab.set_quota("user bob", gpus=None)
    assert count_started(lab, BOB, "vision") == 1


@pytest.mark.parametrize(
    ("uid", "account", "is_moved"),
    [(ALICE, "default", False), (ALICE, "video", True), (BOB, "default", True), (ROOT, "default", True)],
)
def test_she_moves_another_users_job_only_among_her_accounts(lab, uid, account, is_moved):
    lab.add("video", "bob", as_uid=ALICE)
    job_id = lab.sbatch(BOB, account="vision")
    reply = lab.send(MessageType.REQUEST_UPDATE_JOB, w.JobDescription(job_id_str=str(job_id), account=account), uid)
    assert lab.job(job_id).spec.account == (account if is_moved else "vision")
    assert is_moved or reply.code is Refusal.ACCESS_DENIED
