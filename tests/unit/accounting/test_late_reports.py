"""A job that ends while a daemon is stopped is recorded and charged with the time that it ran."""

import msgspec
import pytest

from flurm.core import commands as c
from flurm.core.jobs.run_reports import late_end_s
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.core.records.jobs import JobSpec
from flurm.core.records.registry import CPU
from flurm.core.records.steps import StepSpec
from flurm.node.daemon import reports
from flurm.node.daemon.messages import StepResult
from flurm.node.step_events import MeasuredUsage, StepEnded
from flurm.slurm.launch.spec import BATCH_STEP, StepKey
from protocol.flurm_extensions import with_report_delay
from tests.support.accounting.lab import AccountingLab
from tests.support.core.world import ALICE, ROOT
from tests.support.scheduling.site import SchedulingSite, run_hetjob

RUN_S, STOPPED_S = 100, 1000


@pytest.fixture
def lab(tmp_path):
    """A lab with flurmd on its node, and usage that does not decay."""
    lab = AccountingLab(tmp_path, **{"slurm.PriorityDecayHalfLife": "0", "slurm.PriorityUsageResetPeriod": "NONE"})
    set_daemon(lab, is_flurm=True)
    lab.kill(lab.sbatch(ALICE), ALICE)
    yield lab
    lab.store.close()


def set_daemon(lab, *, is_flurm):
    node = lab.node("n1")
    facts = node.facts.with_(is_flurm=is_flurm, supervises_runs=is_flurm)
    lab.do(c.RegisterNode("n1", facts, reported_gres=node.devices, now_s=lab.now_s))


def start_with_step(lab, **options):
    """Start a job with one CPU and its step 0."""
    job_id = lab.start(submit_line="srun work", user_name="alice", **options)
    lab.do(c.CreateStep(ALICE, job_id, StepSpec(submit_line="srun work"), now_s=lab.now_s))
    return job_id


def report_end(lab, job_id, step_id, delay_s=STOPPED_S, status=0):
    """Send flurmd's report of a step that ended `delay_s` ago."""
    result = StepResult(StepEnded(StepKey(job_id, 0, step_id), status, MeasuredUsage(user_s=1.0)))
    report = reports.batch_complete(result, "n1") if step_id == BATCH_STEP else reports.step_complete(result, 0)
    record = msgspec.structs.replace(report.record, jobacct=with_report_delay(report.record.jobacct, delay_s))
    lab.send(report.msg_type, record, ROOT)


def recorded_s(lab, job_id):
    """Return the durations of a job's first run and of its steps in accounting."""
    run = min((job for job in lab.sacct() if job.jobid == job_id and job.start), key=lambda job: job.start)
    return [record.end - record.start for record in (run, *run.steps)]


def charged_s(lab):
    """Return the CPU-seconds of all associations and of all QOS."""
    return [sum(used[CPU] for used in table.values()) for table in (lab.cluster.usage, lab.cluster.qos_usage)]


@pytest.mark.parametrize("is_controller_running", [False, True])
@pytest.mark.parametrize("order", [(0, BATCH_STEP), (BATCH_STEP, 0)], ids=["step first", "script first"])
@pytest.mark.parametrize(("status", "retries"), [(0, 0), (256, 0), (256, 1)], ids=["completed", "failed", "retried"])
def test_batch_job_is_charged_until_its_script_ended(lab, status, retries, order, is_controller_running):
    job_id = start_with_step(lab, digest="script", fault_tolerance=FaultTolerance(retries=retries))
    lab.now_s += RUN_S + STOPPED_S
    if is_controller_running:
        lab.cycle()
        assert charged_s(lab) == [RUN_S + STOPPED_S] * 2
    for step_id in order:
        report_end(lab, job_id, step_id, STOPPED_S + (10 if step_id == 0 else 0), status)
    assert lab.job(job_id).retries_used == retries
    assert (sorted(recorded_s(lab, job_id)), charged_s(lab)) == ([RUN_S - 10, RUN_S, RUN_S], [RUN_S] * 2)


@pytest.mark.parametrize("is_released_first", [False, True])
def test_job_of_srun_is_charged_until_its_step_ended(lab, is_released_first):
    job_id = start_with_step(lab, response_host="10.0.0.7")
    lab.now_s += RUN_S + STOPPED_S
    if not is_released_first:
        report_end(lab, job_id, 0)
    lab.do(c.BatchEnded(job_id, "n1", 0, now_s=lab.now_s))
    report_end(lab, job_id, 0)
    assert (lab.state(job_id), recorded_s(lab, job_id), charged_s(lab)) == (
        JobState.COMPLETED,
        [RUN_S] * 2,
        [RUN_S] * 2,
    )


def test_job_of_srun_remembers_the_late_end_of_its_step_until_it_is_released(lab):
    job_id = start_with_step(lab, response_host="10.0.0.7")
    lab.now_s += RUN_S + STOPPED_S
    report_end(lab, job_id, 0)
    job = lab.job(job_id)
    assert (job.state, late_end_s(lab.cluster, job)) == (JobState.RUNNING, job.start_s + RUN_S)


def test_late_step_does_not_shorten_a_job_that_goes_on(lab):
    job_id = start_with_step(lab, digest="script")
    lab.now_s += RUN_S + STOPPED_S
    report_end(lab, job_id, 0)
    report_end(lab, job_id, BATCH_STEP, 0)
    assert sorted(recorded_s(lab, job_id)) == [RUN_S, RUN_S + STOPPED_S, RUN_S + STOPPED_S]


def test_step_ends_when_its_last_node_did_whichever_reports_last(harness):
    job_id = harness.start(digest="script", min_nodes=2, num_tasks=2, min_cpus=2)
    spec, start_s = StepSpec(num_tasks=2, cpus=2, min_nodes=2, max_nodes=2), harness.now_s
    harness.do(c.CreateStep(ALICE, job_id, spec, now_s=start_s))
    harness.do(c.StepEnded(job_id, 0, 0, 0, ended_s=start_s + RUN_S, now_s=start_s + RUN_S))
    harness.do(c.StepEnded(job_id, 0, 1, 1, ended_s=start_s + 10, now_s=start_s + STOPPED_S))
    assert [step.end - step.start for step in harness.sacct()[0].steps if step.step_id.step_id == 0] == [RUN_S]


def test_components_of_a_hetjob_end_with_its_script():
    site = SchedulingSite()
    leader, follower = run_hetjob(site, JobSpec(user_id=ALICE), JobSpec(user_id=ALICE))
    ended_s = site.now_s + RUN_S
    site.execute(c.BatchEnded(leader, site.job(leader).batch_host, 0, ended_s=ended_s, now_s=ended_s + STOPPED_S))
    assert (site.job(leader).end_s, site.job(follower).end_s) == (ended_s, ended_s)


def test_job_stays_listed_for_min_job_age_after_the_report(lab):
    job_id = lab.start(digest="script", user_name="alice")
    lab.now_s += RUN_S + STOPPED_S
    report_end(lab, job_id, BATCH_STEP)
    lab.finish_epilogs(job_id)
    purge_s = lab.now_s + lab.cluster.settings.min_job_age_s
    assert [job_id in find_due_work(lab.cluster, now_s).purgeable for now_s in (purge_s - 1, purge_s)] == [False, True]


def test_impossible_delay_gives_no_negative_time(lab):
    job_id = start_with_step(lab, digest="script")
    lab.now_s += RUN_S
    lab.cycle()
    lab.do(c.SetUsage(ROOT, (1,), now_s=lab.now_s))
    for step_id in (0, BATCH_STEP):
        report_end(lab, job_id, step_id, 10**9)
    assert (recorded_s(lab, job_id), charged_s(lab)) == ([0, 0, 0], [0, 0])


def test_cpu_frequency_from_slurmd_is_no_delay(lab):
    set_daemon(lab, is_flurm=False)
    job_id = lab.start(digest="script", user_name="alice")
    lab.now_s += RUN_S
    report_end(lab, job_id, BATCH_STEP, 50)
    assert recorded_s(lab, job_id) == [RUN_S] * 2
