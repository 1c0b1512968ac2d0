"""The account `default` is for users without another one, so that nobody escapes the quota of their account."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.policy.usage import raw_usage
from flurm.core.records.enums import Refusal
from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType
from tests.support.accounting.harness import user_filter
from tests.support.accounting.lab import AccountingLab
from tests.support.core.world import ALICE, BOB, ROOT


@pytest.fixture
def lab(tmp_path):
    """Alice coordinates vision, which has a quota of two GPUs. Bob is in `default`."""
    lab = AccountingLab(tmp_path)
    for uid in (ALICE, BOB):
        lab.kill(lab.sbatch(uid), uid)
    lab.add("vision", "alice")
    lab.add_coordinator("vision", "alice")
    lab.set_quota("account vision", gpus=2)
    yield lab
    lab.store.close()


def commit(lab, uid, msg_type, record):
    client = lab.client(uid)
    client(msg_type, record)
    client()


def add_bob(lab, *accounts, **fields):
    records = [w.DbAssocMembers(acct=account, cluster="cluster", user="bob", **fields) for account in accounts]
    commit(lab, ROOT, Dbd.DBD_ADD_ASSOCS, w.DbdAssocs(records))


def remove_bob(lab, account, uid=ROOT):
    commit(lab, uid, Dbd.DBD_REMOVE_ASSOCS, w.DbAssocCond([account], user_list=["bob"]))


def make_default(lab, account):
    commit(lab, BOB, Dbd.DBD_MODIFY_USERS, w.DbdModifyUsers(user_filter("bob"), w.DbUser(default_acct=account)))


def accounts_of_bob(lab):
    """Return the user's accounts, with `*` after the default one."""
    registry = lab.registry()
    default = registry.users["bob"].default_accounts.get("cluster")
    names = (row.account for row in registry.associations.values() if row.user == "bob" and not row.deleted)
    return sorted(f"{name}*" if name == default else name for name in names)


def count_started(lab):
    lab.sbatch(BOB, array_inx="1-8")
    return len(lab.cycle())


@pytest.mark.parametrize("add", [add_bob, lambda lab, account: lab.add(account, "bob")], ids=["22.05", "23.02"])
def test_administrators_addition_leaves_no_way_around_the_quota_of_the_account(lab, add):
    add(lab, "vision")
    assert accounts_of_bob(lab) == ["vision*"]
    with pytest.raises(PersistentRpcError, match="one that the user already has"):
        make_default(lab, "default")
    assert lab.try_sbatch(BOB, account="default").code is Refusal.INVALID_ACCOUNT
    assert count_started(lab) == 2


def test_running_and_pending_jobs_move_and_count_against_the_quota(lab):
    running = lab.sbatch(BOB, gpus=2)
    assert lab.cycle() == [running]
    pending = lab.sbatch(BOB, array_inx="1-3")
    add_bob(lab, "vision")
    assert [lab.job(job_id).spec.account for job_id in (running, pending)] == ["vision"] * 2
    assert lab.cycle() == []
    lab.end(running)
    assert len(lab.cycle()) == 2
    vision = lab.registry().association("cluster", "vision", "bob")
    assert [(job.account, job.associd) for job in lab.sacct() if job.jobid == running] == [("vision", vision.id)]


def test_jobs_of_others_stay(lab):
    job_id = lab.sbatch(ROOT), lab.sbatch(77777)
    add_bob(lab, "vision")
    assert [lab.job(each).spec.account for each in job_id] == ["root", "default"]


def test_finished_job_is_requeued_in_the_new_account(lab):
    job_id = lab.sbatch(BOB)
    lab.cycle()
    lab.end(job_id)
    add_bob(lab, "vision")
    assert lab.send(MessageType.REQUEST_JOB_REQUEUE, w.RequeueJob(job_id_str=str(job_id)), BOB) == Done()
    assert lab.job(job_id).spec.account == "vision"


def test_usage_moves(lab):
    job_id = lab.sbatch(BOB)
    lab.cycle()
    lab.now_s += 3600
    lab.end(job_id)
    (used,) = lab.cluster.usage.values()
    add_bob(lab, "vision")
    assert raw_usage(used) and dict(lab.cluster.usage) == {
        lab.registry().association("cluster", "vision", "bob").id: used
    }


@pytest.mark.parametrize("remover", [ROOT, ALICE])
def test_own_quota_follows_into_the_account_and_back(lab, remover):
    lab.set_quota("user bob", gpus=1)
    add_bob(lab, "vision")
    assert lab.quotas()["bob"].limits == {"gpus": 1}
    remove_bob(lab, "vision", remover)
    assert (accounts_of_bob(lab), count_started(lab)) == (["default*"], 1)


def test_quota_given_with_the_addition_replaces_the_earlier_amount(lab):
    lab.set_quota("user bob", gpus=1, cpus=8)
    add_bob(lab, "vision", grp_tres="1=4")
    assert lab.quotas()["bob"].limits == {"gpus": 1, "cpus": 4}


def test_quota_survives_an_explicit_removal_from_default(lab):
    lab.set_quota("user bob", gpus=1)
    lab.add("vision", "bob", as_uid=ALICE)
    make_default(lab, "vision")
    remove_bob(lab, "default")
    assert (accounts_of_bob(lab), count_started(lab)) == (["vision*"], 1)


def test_coordinator_takes_nobody_out_of_default_and_can_remove_whom_she_added(lab):
    lab.add("vision", "bob", as_uid=ALICE)
    assert accounts_of_bob(lab) == ["default*", "vision"]
    make_default(lab, "vision")
    remove_bob(lab, "vision", ALICE)
    assert accounts_of_bob(lab) == ["default*"]


@pytest.mark.parametrize("remover", [BOB, ALICE], ids=["the same coordinator", "another coordinator"])
@pytest.mark.parametrize(
    ("account", "msg_type", "record"),
    [
        ("vision", Dbd.DBD_REMOVE_ASSOCS, w.DbAssocCond(["vision"], user_list=["bob"])),
        ("vision", Dbd.DBD_REMOVE_USERS, user_filter("bob")),
        ("video", Dbd.DBD_REMOVE_ASSOCS, w.DbAssocCond(["video"], user_list=["bob"])),
        ("video", Dbd.DBD_REMOVE_ASSOCS, w.DbAssocCond(["video"])),
    ],
    ids=["association", "user", "association in a subaccount", "subaccount"],
)
def test_coordinator_cannot_leave_the_quota_for_default(lab, account, msg_type, record, remover):
    lab.add("video", parent="vision")
    add_bob(lab, account)
    lab.add_coordinator("vision", "bob")
    with pytest.raises(PersistentRpcError, match="take bob out of the quota of account vision"):
        commit(lab, remover, msg_type, record)
    assert (accounts_of_bob(lab), count_started(lab)) == ([f"{account}*"], 2)


@pytest.mark.parametrize("other", ["video", "default"])
def test_coordinator_with_another_account_can_leave(lab, other):
    lab.add("video", parent="vision")
    add_bob(lab, "vision")
    add_bob(lab, other)
    lab.add_coordinator("vision", "bob")
    make_default(lab, other)
    remove_bob(lab, "vision", BOB)
    assert accounts_of_bob(lab) == [f"{other}*"]


@pytest.mark.parametrize(("remover", "gpus"), [(BOB, None), (ROOT, 2)], ids=["no quota", "administrator"])
def test_coordinator_returns_to_default_without_a_quota_or_through_an_administrator(lab, remover, gpus):
    add_bob(lab, "vision")
    lab.add_coordinator("vision", "bob")
    lab.set_quota("account vision", gpus=gpus)
    remove_bob(lab, "vision", remover)
    assert accounts_of_bob(lab) == ["default*"]


def test_administrator_can_add_default_again(lab):
    add_bob(lab, "vision")
    add_bob(lab, "default")
    assert accounts_of_bob(lab) == ["default", "vision*"]


def test_account_for_one_partition_does_not_replace_default(lab):
    add_bob(lab, "vision", partition="other")
    assert accounts_of_bob(lab) == ["default", "vision*"]


def test_members_of_a_deleted_account_return_to_default(lab):
    add_bob(lab, "vision")
    commit(lab, ROOT, Dbd.DBD_REMOVE_ACCOUNTS, w.DbAccountCond(w.DbAssocCond(["vision"])))
    assert accounts_of_bob(lab) == ["default*"]


@pytest.mark.parametrize("account", ["default", "vision"])
def test_deleted_user_does_not_return(lab, account):
    add_bob(lab, account)
    commit(lab, ROOT, Dbd.DBD_REMOVE_USERS, user_filter("bob"))
    assert accounts_of_bob(lab) == []


def test_nothing_moves_without_fair_sharing(lab):
    lab.reconfigure(fair_sharing=False)
    add_bob(lab, "vision")
    assert accounts_of_bob(lab) == ["default*", "vision"]


@pytest.mark.old_machine_version
def test_version_8_leaves_jobs_in_default(lab):
    job_id, row = lab.sbatch(BOB), lab.registry().association("cluster", "default", "bob")
    lab.cluster = lab.cluster.with_(machine_version=8)
    add_bob(lab, "vision")
    lab.do(c.ChangeRegistry(lab.registry().version, (row.with_(deleted=True),), now_s=lab.now_s))
    assert lab.job(job_id).spec.account == "default"
