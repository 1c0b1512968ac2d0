"""The history query on accounting records alone, as for a purged job or with Slurm's controller."""

from types import SimpleNamespace

import pytest

from flurm.client.history import query
from flurm.client.history.advice import advise_on_nodes
from flurm.client.history.query import job_history
from flurm.client.output.sources import NODE_UNREACHABLE, Sources
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.storage import FullDisk
from flurm.slurm.run_records import JobRuns
from protocol.constants import NO_VAL, JobState, JobStateFlag
from protocol.messages import DbJob, DbStep, DbStepStats

OWNER = 1000


def record(state, number=0, memory_mib=1, gpu_usage="", **fields):
    """Build the record of a run with two GPUs and 100 MiB, whose only step took half of its 600 seconds."""
    start_s = 1000 + 600 * number
    step = DbStep(
        elapsed=300, stats=DbStepStats(tres_usage_in_max=f"2={memory_mib << 20}", tres_usage_in_tot=gpu_usage)
    )
    defaults = {"restart_cnt": number, "nodes": "n1", "exitcode": 0, "std_out": "/dev/null"}
    return DbJob(
        jobid=7, uid=OWNER, array_task_id=NO_VAL, state=state, submit=start_s, start=start_s, end=start_s + 600,
        elapsed=600, timelimit=10, tres_alloc_str="2=100,1001=2", steps=[step], **defaults | fields,
    )  # fmt: skip


def history(*records, uid=OWNER):
    tres_ids = {"gres/gpu": 1001, "gres/gpumem": 1002, "gres/gpuutil": 1003}
    source = SimpleNamespace(
        uid=uid,
        tres_ids=tres_ids,
        ask_controller=lambda _: None,
        ask_accounting=lambda *_: records,
        output=Sources(lambda *_: NODE_UNREACHABLE),
    )
    return job_history(source, 7)


@pytest.mark.parametrize(
    ("records", "text"),
    [
        ([record(JobState.OOM, memory_mib=97)], "limit of 100 MiB per node. The highest sample was 97 MiB"),
        ([record(JobState.COMPLETE, memory_mib=90)], "Peak memory was 90 MiB, and the limit is 100 MiB"),
        ([record(JobState.TIMEOUT)], "time limit of 10:00"),
        ([record(JobState.FAILED, exitcode=11)], "segmentation fault"),
        ([record(JobState.FAILED, exitcode=126 << 8)], "not executable"),
        ([record(JobState.COMPLETE, gpu_usage="1002=0,1003=0")], "GPUs were 0% busy"),
        ([record(JobState.FAILED, n, exitcode=256) for n in (0, 1)], "try --exclude=n1"),
        ([record(JobState.FAILED, n, exitcode=256, nodes=f"n{n}") for n in (0, 1)], "unlikely to help"),
    ],
)
def test_advice(records, text):
    (advice,) = history(*records).advice
    assert text in advice


@pytest.mark.parametrize(("second_start_s", "is_blamed"), [(5, False), (9, True)])
def test_node_is_blamed_for_two_outages_but_not_for_one_that_ends_two_tasks(second_start_s, is_blamed):
    runs = [JobRun(0, RunCause.NODE_FAILURE, start_s, start_s + 9, ("n1",)) for start_s in (0, second_start_s)]
    assert ("--exclude=n1" in "".join(advise_on_nodes(runs))) == is_blamed


def test_runs_that_fail_differently_on_one_full_disk_get_the_advice_once(monkeypatch):
    disk = FullDisk("n1", "/jobs")
    causes = (RunCause.EXIT, RunCause.LAUNCH_FAILURE)
    runs = tuple(JobRun(number, cause, 0, 9, ("n1",), full_disk=disk) for number, cause in enumerate(causes))
    monkeypatch.setattr(query, "fetch_runs", lambda *_: {7: JobRuns(job_id=7, user_id=OWNER, group_id=1, runs=runs)})
    (advice,) = job_history(None, 7, output=False).advice
    assert "A disk on n1 was full" in advice


def test_gpu_utilization_is_averaged_over_the_run_and_its_gpus():
    result = history(record(JobState.COMPLETE, gpu_usage=f"1002={3 << 20},1003=160"))
    assert str(result).endswith("GPU utilization 40%, peak GPU memory 3 MiB")


def test_earlier_job_with_the_same_id_is_left_out():
    result = history(record(JobState.FAILED), record(JobState.COMPLETE, 5, restart_cnt=0))
    assert [(run.number, run.cause) for run in result.runs] == [(1, "completed")]


def test_resize_continues_a_run_and_requeue_ends_it_without_restart_counts():
    states = JobStateFlag.RESIZING, JobStateFlag.REQUEUE, JobState.COMPLETE
    runs = history(*(record(state, number, restart_cnt=0) for number, state in enumerate(states))).runs
    assert [(run.number, (run.ended - run.started).seconds) for run in runs] == [(1, 1200), (2, 600)]


def test_only_the_last_runs_are_listed():
    result = history(*(record(JobState.FAILED, number) for number in range(25)))
    assert (len(result.runs), result.summary) == (20, ("The runs before run 6 are not shown.",))


def test_edited_comment_is_ignored():
    assert history(record(JobState.TIMEOUT, system_comment="flurm-run:{}")).runs[0].cause == "timeout"


def test_output_is_not_read_for_another_user():
    (run,) = history(record(JobState.FAILED, std_out="out"), uid=OWNER + 1).runs
    assert run.output_note.startswith("Only the job's owner")
