"""Quotas and preemptible jobs."""

import errno
import json
from signal import SIGCONT, SIGTERM, SIGUSR1

import pytest
from click.testing import CliRunner

from flurm.api.options import to_sbatch_options
from flurm.bridge.jobs.fair_sharing import submission_warnings
from flurm.cli.jobs import quota as quota_command
from flurm.core import commands as c
from flurm.core.effects import Done, SignalJob
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.registry import Account, Association
from protocol.constants import MessageType
from protocol.messages import ForwardData
from tests.support.bridge.request_helpers import make_job_description
from tests.support.core.shared_lab import CAROL, SharedLab
from tests.support.core.world import ALICE, BOB, ROOT


@pytest.fixture
def lab():
    """A lab that knows three users and allows each two GPUs."""
    lab = SharedLab()
    for uid in (ALICE, BOB, CAROL):
        lab.kill(lab.sbatch(uid), uid)
    assert lab.set_quota("per-user", gpus=2) == Done()
    return lab


def add_account(lab, account, *users):
    name = lab.config.cluster_name
    rows = [Account(account), Association(name, account, id=100, parent="root")]
    rows += [Association(name, account, user, id=number) for number, user in enumerate(users, 101)]
    assert lab.do(c.ChangeRegistry(lab.cluster.registry.version, tuple(rows), now_s=lab.now_s)) == Done()


def signals(lab):
    return [effect for effect in lab.effects if isinstance(effect, SignalJob)]


def test_per_user_quota_limits_each_user(lab):
    sweep = lab.sbatch(ALICE, array_inx="1-9")
    lab.sbatch(BOB, array_inx="1-9")
    assert len(lab.cycle()) == 4
    assert "is waiting for the per-user quota gpus=2: running jobs hold 2, and it needs 1 more" in lab.why(sweep)


@pytest.mark.parametrize("gpus", [1, 5])
def test_own_quota_replaces_the_per_user_quota_until_it_is_unset(lab, gpus):
    lab.set_quota("user alice", gpus=gpus)
    sweep = lab.sbatch(ALICE, array_inx="1-9")
    tasks = lab.cycle()
    assert len(tasks) == gpus and f"the quota gpus={gpus} of user alice" in lab.why(sweep)
    lab.set_quota("user alice", gpus=None)
    for task in tasks:
        lab.end(task)
    assert len(lab.cycle()) == 2


def test_own_quota_covers_an_account_that_the_user_joins_later(lab):
    lab.set_quota("user alice", gpus=3)
    add_account(lab, "vision", "alice")
    lab.sbatch(ALICE, 2)
    lab.sbatch(ALICE, array_inx="1-9", account="vision")
    assert len(lab.cycle()) == 2


def test_account_quota_is_shared(lab):
    add_account(lab, "vision", "alice", "bob")
    lab.set_quota("account vision", gpus=3)
    first, second = (lab.sbatch(uid, 2, account="vision") for uid in (ALICE, BOB))
    assert lab.cycle() == [first]
    assert "the quota gpus=3 of account vision: running jobs hold 2" in lab.why(second)


def test_account_quota_warns_about_members_whose_jobs_it_misses(lab):
    add_account(lab, "vision", "bob")
    (warning,) = json.loads(lab.set_quota("account vision", dry_run=True, gpus=3)[1].data)
    assert warning.endswith("only their jobs with --account=vision count: bob")
    assert "vision" not in lab.quotas()


def test_default_memory_and_cpus_shrink_to_a_quota(lab):
    lab.set_quota("per-user", cpus=2, mem=1000)
    job_id = lab.sbatch(ALICE)
    assert lab.cycle() == [job_id]


def test_quota_discards_a_plan_that_was_made_before_it(lab):
    version = lab.cluster.limits_version
    lab.set_quota("per-user", gpus=1)
    assert lab.cluster.limits_version > version


def test_job_larger_than_the_quota_gets_a_warning(lab):
    job_id = lab.sbatch(ALICE, 3)
    (warning,) = submission_warnings(lab.cluster, make_job_description(), lab.log[-1])
    assert "needs more gres/gpu than the quota of 2" in warning
    assert "cannot start as requested: it needs 3, more than the per-user quota gpus=2" in lab.why(job_id)


def test_quota_that_strands_a_job_needs_force(lab):
    job_id = lab.sbatch(ALICE, 2)
    assert f"such as job {job_id} of alice" in lab.set_quota("per-user", gpus=1).text
    assert lab.quotas()[""].limits == {"gpus": 2}
    assert lab.set_quota("per-user", force=True, gpus=1) == Done()


def test_user_may_not_change_a_quota(lab):
    assert lab.set_quota("user alice", ALICE, gpus=8).code is Refusal.ACCESS_DENIED
    assert lab.do(c.SetQuota(ALICE, "per-user", amounts={"gres/gpu": 8}, now_s=0)).code is Refusal.ACCESS_DENIED


@pytest.mark.parametrize("target", ["user no-such-user", "user a\0b", "account nothing"])
def test_unknown_name_is_refused(lab, target):
    assert lab.set_quota(target, gpus=1).text.startswith("there is no")


@pytest.mark.parametrize("data", [b"", b"\xff", b'{"scope":"per-user","name":"","amounts":{"gpus":-1}}'])
def test_malformed_request_is_refused(lab, data):
    reply = lab.send(MessageType.REQUEST_FORWARD_DATA, ForwardData("/dev/null/flurm-setquota", len(data), data), ROOT)
    assert reply[1].return_code == errno.EBADMSG


@pytest.mark.parametrize(
    ("settings", "advice"),
    [({"fair_sharing": False}, "fair_sharing=true"), ({"slurm.AccountingStorageEnforce": "qos"}, "lacks `limits`")],
)
def test_quota_that_would_do_nothing_is_refused(settings, advice):
    assert advice in SharedLab(**settings).set_quota("per-user", gpus=1).text


def test_private_data_hides_other_users(lab):
    assert set(lab.quotas(ALICE)) == {"", "alice", "bob", "carol"}
    lab.reconfigure(**{"slurm.PrivateData": "usage"})
    assert set(lab.quotas(ALICE)) == {"", "alice"}
    assert set(lab.quotas(ROOT)) == {"", "alice", "bob", "carol"}


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("set gpus=1", "exactly one of"),
        ("set --per-user --user a gpus=1", "exactly one of"),
        ("set --per-user gpus=-1", "expected an amount"),
        ("set --per-user gpus", "expected an amount"),
        ("set --per-user mem=9999999999T", "expected an amount"),
        ("unset --per-user disks", "unknown resource"),
    ],
)
def test_command_line_errors(arguments, error):
    result = CliRunner().invoke(quota_command.command, arguments.split())
    assert result.exit_code == 2 and error in result.output


@pytest.mark.parametrize("target", ["per-user", "user alice", "account default"])
def test_preemptible_jobs_exceed_a_quota_and_yield_to_their_owner(lab, target):
    lab.set_quota(target, gpus=2)
    lab.sbatch(ALICE, 1, "--preemptible", array_inx="1-9")
    tasks = lab.cycle()
    status = lab.quotas()["alice"]
    assert (len(tasks), status.used["gpus"], status.preemptible["gpus"]) == (8, 0, 8)
    lab.sbatch(ALICE, 2)
    lab.cycle()
    assert sum(bool(lab.job(task).preempted_s) for task in tasks) == 2


def test_job_beyond_its_quota_preempts_nothing(lab):
    lab.sbatch(BOB, 2)
    victim = lab.sbatch(ALICE, 6, "--preemptible")
    lab.cycle()
    lab.sbatch(BOB)
    assert lab.cycle() == [] and not lab.job(victim).preempted_s


def test_preempted_job_gets_a_signal_and_time_and_keeps_its_retries(lab):
    victim = lab.sbatch(ALICE, 8, "--preemptible --retries=1")
    lab.cycle()
    job_id = lab.sbatch(BOB)
    assert lab.cycle() == []
    assert signals(lab) == [SignalJob(victim, ("n1",), number, whole_job=True) for number in (SIGCONT, SIGTERM)]
    assert (lab.state(victim), lab.job(victim).end_s) == (JobState.RUNNING, lab.now_s + 60)
    lab.end(victim, SIGTERM)
    assert (lab.job(victim).retries_used, lab.job(victim).runs[-1].cause) == (0, RunCause.PREEMPTED)
    assert lab.cycle() == [job_id]
    lab.end(job_id)
    assert lab.cycle() == [victim]


def test_preemptible_job_uses_gpus_that_are_kept_for_a_waiting_job_and_does_not_postpone_it(lab):
    lab.set_quota("per-user", gpus=None)
    short = lab.sbatch(CAROL, 2, time_limit=10)
    lab.cycle()
    wide = lab.sbatch(BOB, 8)
    filler = lab.sbatch(ALICE, 4, "--preemptible")
    assert lab.cycle() == [filler]
    lab.sbatch(CAROL, 1, time_limit=20)
    assert lab.cycle() == [] and lab.job(wide).start_s == lab.job(short).end_s
    lab.end(short)
    lab.cycle()
    lab.end(filler, SIGTERM)
    assert lab.cycle() == [wide]


def test_job_may_choose_its_signal(lab):
    victim = lab.sbatch(ALICE, 8, "--preemptible", warn_signal=SIGUSR1, warn_time=30, warn_flags=1)
    lab.cycle()
    lab.sbatch(BOB)
    lab.cycle()
    assert signals(lab)[-1] == SignalJob(victim, ("n1",), SIGUSR1, batch_only=True)


def test_running_job_cannot_shed_its_preemptible_qos(lab):
    job_id = lab.sbatch(ALICE, 8, "--preemptible")
    lab.cycle()
    lab.update(job_id, qos="normal")
    assert lab.job(job_id).spec.qos == "preemptible"


@pytest.mark.parametrize(
    ("settings", "fields", "problem"),
    [
        ({"fair_sharing": False}, {}, "needs fair_sharing"),
        ({"preempt_type": "preempt/none"}, {}, "needs preempt_type=preempt/qos"),
        ({}, {"requeue": 0}, "--no-requeue"),
    ],
)
def test_job_that_could_not_be_preempted_and_requeued_is_refused(settings, fields, problem):
    assert problem in SharedLab(**settings).try_sbatch(ALICE, 1, "--preemptible", **fields).text


def test_qos_does_not_evade_quotas_when_preemption_is_off():
    assert SharedLab(preempt_type="preempt/none").try_sbatch(ALICE, qos="preemptible").code is Refusal.INVALID_QOS


def test_python_keyword_has_both_forms():
    options = [to_sbatch_options({"preemptible": value}) for value in (True, False)]
    assert options == [[("preemptible", None)], [("no_preemptible", None)]]


@pytest.mark.parametrize(
    ("scope", "name", "tres", "text"),
    [("per-user", "", "gres/fpga", "does not track gres/fpga"), ("account", "gone", "cpu", "there is no account gone")],
)
def test_quota_for_something_that_no_longer_exists_is_rejected(lab, scope, name, tres, text):
    assert text in lab.do(c.SetQuota(ROOT, scope, name, {tres: 1}, now_s=lab.now_s)).text


def test_deleted_user_gets_the_same_association_back(lab):
    row = lab.cluster.registry.association(lab.config.cluster_name, "default", "alice")
    rows = row.with_(deleted=True), lab.cluster.registry.users["alice"].with_(default_accounts={})
    assert lab.do(c.ChangeRegistry(lab.cluster.registry.version, rows, now_s=lab.now_s)) == Done()
    lab.sbatch(ALICE)
    assert lab.cluster.registry.association(lab.config.cluster_name, "default", "alice") == row
