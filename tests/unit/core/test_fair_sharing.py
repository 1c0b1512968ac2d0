"""`fair_sharing`: automatic users, billing, the order of the queue, and changes that strand jobs or lock users out."""

import pytest

from flurm.bridge.jobs.fair_sharing import submission_warnings
from flurm.config import ConfigError
from flurm.config.fair_sharing import SLURM_DEFAULTS, preemption_defaults
from flurm.core import commands as c
from flurm.core.policy.usage import raw_usage
from flurm.core.records.enums import Refusal
from flurm.core.records.registry import Account, Association
from flurm.sched.diagnostics.stranded import describe_lockout, describe_stranded_jobs
from flurm.sched.priority.decay import due_priority_commands
from protocol.constants import MessageType
from protocol.messages import TopJob
from tests.support.bridge.request_helpers import make_job_description
from tests.support.core.shared_lab import CAROL, NAMELESS, SharedLab, load_lab_config
from tests.support.core.world import ALICE, BOB
from tests.support.transcripts import read_section

ENFORCED_BY_HAND = {"fair_sharing": False, "slurm.AccountingStorageEnforce": "limits"}
DAY_S = 86_400


def no_groups(uid):
    return frozenset()


def owners(lab, job_ids):
    return [lab.job(job_id).spec.user_id for job_id in job_ids]


@pytest.mark.parametrize(("uid", "name"), [(ALICE, "alice"), (NAMELESS, str(NAMELESS))])
def test_first_submission_adds_the_user(uid, name):
    lab = SharedLab()
    job_id = lab.sbatch(uid)
    assert lab.cycle() == [job_id]
    assert lab.cluster.registry.association(lab.config.cluster_name, "default", name)
    assert (lab.job(job_id).spec.account, lab.job(job_id).spec.qos) == ("default", "normal")


def test_rejected_submission_adds_nobody():
    lab = SharedLab()
    before = lab.cluster.registry
    assert lab.try_sbatch(ALICE, account="root").code is Refusal.INVALID_ACCOUNT
    assert lab.cluster.registry == before


def test_new_user_makes_an_open_sacctmgr_transaction_start_again():
    lab = SharedLab()
    stale = c.ChangeRegistry(lab.cluster.registry.version, (Account("x"), Association("cluster", "x", id=3)), now_s=0)
    lab.sbatch(ALICE)
    assert lab.do(stale).code is Refusal.TRANSITION_STATE_NO_UPDATE


def test_account_and_qos_of_another_cluster_are_ignored_with_a_warning():
    lab = SharedLab()
    spec = lab.job(lab.sbatch(ALICE, account="proj7", qos="gpu")).spec
    assert (spec.account, spec.qos) == ("default", "normal")
    assert list(submission_warnings(lab.cluster, make_job_description(account="proj7", qos="gpu"), lab.log[-1])) == [
        "warning: there is no account 'proj7'; the job uses your default account",
        "warning: there is no QOS 'gpu'; the job runs without it",
    ]


@pytest.mark.parametrize(
    ("gpus", "cpus", "memory_mib", "billed"), [(1, 1, 100, 4), (8, 1, 100, 32), (1, 6, 100, 6), (0, 1, 8500, 8.5)]
)
def test_job_is_billed_for_its_largest_share(gpus, cpus, memory_mib, billed):
    lab = SharedLab()
    job_id = lab.sbatch(ALICE, gpus, cpus_per_task=cpus, min_cpus=cpus, pn_min_memory=memory_mib)
    lab.cycle()
    lab.now_s += 10
    lab.end(job_id)
    assert [raw_usage(used) for used in lab.cluster.usage.values()] == [10 * billed]


def test_user_with_more_gpus_ranks_below_a_user_with_more_cpus():
    lab = SharedLab()
    lab.sbatch(ALICE, 7, cpus_per_task=1, pn_min_memory=100)
    lab.sbatch(BOB, 1, cpus_per_task=8, min_cpus=8, pn_min_memory=100)
    lab.cycle()
    first, second = lab.sbatch(ALICE), lab.sbatch(BOB)
    lab.now_s += 60
    lab.cycle()
    assert lab.job(second).priority > lab.job(first).priority


def test_first_job_passes_a_sweep_that_began_in_the_same_second():
    lab = SharedLab()
    lab.sbatch(ALICE, array_inx="1-40")
    tasks = lab.cycle()
    job_id = lab.sbatch(BOB)
    lab.end(tasks[0])
    assert lab.cycle() == [job_id]


def test_first_job_of_a_known_user_passes_a_sweep_that_has_not_begun():
    lab = SharedLab()
    lab.kill(lab.sbatch(BOB), BOB)
    blocker = lab.sbatch(CAROL, 8)
    lab.cycle()
    lab.sbatch(ALICE, array_inx="1-40")
    lab.cycle()
    lab.sbatch(BOB)
    lab.end(blocker)
    assert sorted(owners(lab, lab.cycle())) == [ALICE] * 7 + [BOB]


def test_turning_it_on_keeps_the_jobs_and_counts_them():
    lab = SharedLab(fair_sharing=False)
    lab.sbatch(ALICE, 6, account="label", qos="label")
    lab.cycle()
    waiting, before = lab.sbatch(BOB, 2, account="label", qos="label"), lab.cluster
    lab.reconfigure()
    assert describe_stranded_jobs(before, lab.cluster, no_groups) is None
    assert list(describe_lockout(before, lab.cluster, no_groups)) == []
    assert lab.cycle() == [waiting]
    lab.set_quota("per-user", gpus=6)
    assert "running jobs hold 6" in lab.why(lab.sbatch(ALICE))


def test_enforcement_without_accounts_strands_jobs_and_locks_users_out():
    lab = SharedLab(fair_sharing=False)
    lab.sbatch(BOB)
    before = lab.cluster
    lab.reconfigure(**ENFORCED_BY_HAND)
    assert describe_stranded_jobs(before, lab.cluster, no_groups) == (
        "1 queued job(s) could never start, such as job 1 of bob (InvalidAccount)"
    )
    general, named = describe_lockout(before, lab.cluster, no_groups)
    assert general.startswith("users without an account") and named.endswith("these users: bob")


@pytest.mark.parametrize(
    ("partition", "obstacle"),
    [
        ({"max_time": 5}, "PartitionTimeLimit"),
        ({"allow_accounts": "vision"}, "no access to partition debug"),
        ({"allow_groups": "staff"}, "no access to partition debug"),
    ],
)
def test_partition_change_strands_a_job(partition, obstacle):
    lab = SharedLab()
    lab.sbatch(BOB, time_limit=30)
    before = lab.cluster
    lab.reconfigure(partitions=[{"name": "debug", **partition}])
    assert describe_stranded_jobs(before, lab.cluster, no_groups).endswith(f"({obstacle})")
    assert describe_stranded_jobs(lab.cluster, lab.cluster, no_groups) is None


def test_keys_that_are_set_take_precedence():
    config = load_lab_config(**{"slurm.priorityweightage": 7, "preempt_type": "preempt/none"})
    assert (config.priority_weight_age, config.priority_weight_fair_share, config.preempt_mode) == (7, 100_000, "OFF")


def test_it_needs_built_in_accounting():
    with pytest.raises(ConfigError, match="needs built-in accounting"):
        load_lab_config(**{"slurm.AccountingStorageType": "accounting_storage/none"})


def test_manual_lists_the_defaults():
    rows = [f"| `{key}` | `{value}` |" for key, value in (SLURM_DEFAULTS | preemption_defaults({})).items()]
    assert "\n".join(rows) in read_section("docs/user-guide/sharing-rules.md", "Settings")


def test_user_can_put_a_job_ahead_of_their_own_sweep():
    lab = SharedLab()
    lab.set_quota("per-user", gpus=1)
    lab.sbatch(ALICE, array_inx="1-3")
    (running,), urgent = lab.cycle(), lab.sbatch(ALICE)
    lab.send(MessageType.REQUEST_TOP_JOB, TopJob(job_id_str=str(urgent)), ALICE)
    lab.end(running)
    assert lab.cycle() == [urgent]


def test_start_is_unknown_behind_a_job_that_only_has_the_nominal_time_limit():
    lab = SharedLab(default_time_limit="UNLIMITED")
    lab.sbatch(ALICE, 8)
    lab.cycle()
    assert "its start time is unknown" in lab.why(lab.sbatch(ALICE))


def lab_after_one_job():
    lab = SharedLab()
    job_id = lab.sbatch(ALICE)
    lab.cycle()
    lab.now_s += 600
    lab.cycle()
    lab.end(job_id)
    lab.finish_epilogs(job_id)
    lab.cycle()
    return lab


def test_unused_cluster_logs_no_priority_update():
    lab = SharedLab()
    lab.cycle()
    assert due_priority_commands(lab.cluster, lab.now_s + 365 * DAY_S) == []


def test_cluster_without_jobs_logs_decay_only_when_it_shows():
    lab = lab_after_one_job()
    assert due_priority_commands(lab.cluster, lab.now_s + 2 * 3600) == []
    (update,) = due_priority_commands(lab.cluster, lab.now_s + 7 * DAY_S)
    assert update.decay_factor == pytest.approx(0.5)


def test_next_job_makes_up_for_postponed_decay():
    lab = lab_after_one_job()
    (before,) = map(raw_usage, lab.cluster.usage.values())
    lab.now_s += 3600
    lab.sbatch(ALICE)
    lab.cycle()
    assert [*map(raw_usage, lab.cluster.usage.values())] == [pytest.approx(before * 0.5 ** (3600 / (7 * DAY_S)))]


def test_new_leader_of_a_cluster_without_jobs_updates_priorities_once():
    lab = lab_after_one_job()
    lab.now_s += 3600
    while commands := due_priority_commands(lab.cluster, lab.now_s, leader_since_s=lab.now_s):
        lab.do(*commands)
    assert lab.cluster.priority_state.calculated_s == lab.now_s
    assert due_priority_commands(lab.cluster, lab.now_s + 3600, leader_since_s=lab.now_s) == []
