"""The requests that sbatch and scancel build from their options, checked against what Slurm's sent."""

import grp
import os
from pathlib import Path

import pytest

from flurm.client.batch_submit import build_submission
from flurm.client.errors import CommandError, RpcError
from flurm.client.formatting import format_time
from flurm.client.sbatch import command as sbatch
from flurm.client.sbatch.request import Script, build_job_description
from flurm.client.scancel import command as scancel
from protocol.constants import MEM_PER_CPU, NICE_OFFSET, NO_VAL, JobFlag, MessageType
from protocol.errno import Errno
from protocol.messages import (
    DbFederation,
    JobDescription,
    JobInfo,
    JobInfoRequest,
    JobInfoResponse,
    KillJobResult,
    KillJobs,
    KillJobsResponse,
    KillStep,
    ReturnCode,
    SelectedStep,
    StepId,
    UserJobsRequest,
    WillRunResponse,
)
from tests.support.client.fake_controllers import RecordingController

SCRIPT = Script("#!/bin/sh\ntrue\n", "job.sh", ["/x/job.sh"])


def test_task_and_node_counts_match_slurm():
    job = build_job_description({"ntasks": "2", "nodes": "2"}, SCRIPT, "sbatch", 0)
    assert (job.num_tasks, job.min_nodes, job.max_nodes, job.min_cpus) == (2, 2, 2, 2)
    assert job.bitflags == 503332864
    assert "SLURM_NTASKS=2" in job.environment and "SLURM_NPROCS=2" in job.environment


def test_ntasks_is_derived_from_gpus_per_node_and_per_task():
    assert (
        build_job_description({"nodes": "2", "gpus_per_node": "4", "gpus_per_task": "1"}, SCRIPT, "sbatch", 0).num_tasks
        == 8
    )


@pytest.mark.parametrize(("option", "field"), [("gpus_per_socket", "tres_per_socket"), ("mem_per_gpu", "mem_per_tres")])
def test_zero_gpu_option_needs_no_companion_option(option, field):
    assert getattr(build_job_description({option: "0"}, SCRIPT, "sbatch", 0), field) == "gres:gpu:0"


def test_memory_nice_and_flags():
    options = {"mem_per_cpu": "1G", "nice": None, "hold": None, "no_requeue": None, "exclusive": "user"}
    job = build_job_description(options, SCRIPT, "sbatch", 0)
    assert job.pn_min_memory == 1024 | MEM_PER_CPU
    assert (job.nice, job.priority, job.requeue, job.shared) == (NICE_OFFSET + 100, 0, 0, 2)
    assert job.bitflags & JobFlag.USE_DEFAULT_PART


@pytest.mark.parametrize(
    ("options", "message", "status"),
    [
        ({"ntasks": "0"}, 'sbatch: error: Invalid numeric value "0" for --ntasks.', 1),
        ({"time": "never"}, "sbatch: error: Invalid --time specification", 255),
        ({"nodes": "2-1"}, "sbatch: error: Maximum node count 1 is less than minimum node count 2", 255),
        (
            {"nodes": "1", "nodelist": "n1,n2", "distribution": "arbitrary"},
            "sbatch: error: invalid number of nodes (-N 2-1)",
            1,
        ),
    ],
)
def test_invalid_options_are_rejected_with_slurm_messages(options: dict[str, str], message: str, status: int):
    with pytest.raises(CommandError) as caught:
        build_job_description(options, SCRIPT, "sbatch", 0)
    assert (str(caught.value), caught.value.status) == (message, status)


def test_a_script_with_arguments_is_submitted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH -J lines -n 3\ntrue\n")
    controller = RecordingController()
    assert sbatch.run(["-n", "2", "job.sh", "a", "-n"], lambda: controller) == 0
    (job,) = controller.requests
    assert isinstance(job, JobDescription)
    assert (job.name, job.num_tasks, job.argv) == ("lines", 2, [str(tmp_path / "job.sh"), "a", "-n"])
    assert capsys.readouterr().out == "Submitted batch job 7\n"


def test_test_only_prints_job_submit_message(monkeypatch, capsys):
    controller = RecordingController()
    monkeypatch.setattr(controller, "request", lambda *_, **__: WillRunResponse(job_id=7, job_submit_user_msg="a\nb"))
    assert sbatch.run(["--test-only", "--wrap", "true"], lambda: controller) == 0
    assert capsys.readouterr().err.startswith("sbatch: a\nsbatch: b\nsbatch: Job 7 to start at ")


def test_test_only_prints_one_start_time_for_hetjob(monkeypatch, capsys):
    controller, sent = RecordingController(), []
    responses = iter([(60, "n10"), (120, "n[9-10]")])

    def ask(_, job, **__):
        sent.append((bool(job.script), job.array_inx))
        start_s, nodes = next(responses)
        return WillRunResponse(job_id=7, start_time=start_s, node_list=nodes, proc_cnt=job.num_tasks)

    monkeypatch.setattr(controller, "request", ask)
    assert sbatch.run(["--test-only", "-a1", "-n1", ":", "-n2", "--wrap", "true"], lambda: controller) == 0
    assert capsys.readouterr().err == f"sbatch: Job 7 to start at {format_time(120)} using 3 processors on n[9-10]\n"
    assert sent == [(True, "1"), (False, "1")]


def test_rejection_prints_controller_message(capsys: pytest.CaptureFixture[str]):
    refusal = RpcError(Errno.ESLURM_INVALID_PARTITION_NAME, "invalid partition specified: nope")
    with pytest.raises(CommandError) as caught:
        sbatch.run(["-p", "nope", "--wrap", "true"], lambda: RecordingController(refusal))
    assert str(caught.value) == "sbatch: error: Batch job submission failed: Invalid partition name specified"
    assert capsys.readouterr().err == "sbatch: error: invalid partition specified: nope\n"


def test_only_root_can_submit_with_gid(monkeypatch: pytest.MonkeyPatch):
    controller, group = RecordingController(), grp.getgrnam("daemon").gr_gid
    monkeypatch.setattr(os, "getuid", lambda: 0)
    assert sbatch.run(["--gid=daemon", "--wrap", "id"], lambda: controller) == 0
    assert [(job.user_id, job.group_id) for job in controller.requests if isinstance(job, JobDescription)] == [
        (0, group)
    ]
    with pytest.raises(CommandError, match="Invalid --gid specification"):
        sbatch.run(["--gid=nosuch", "--wrap", "id"], lambda: controller)
    monkeypatch.setattr(os, "getuid", lambda: 1001)
    with pytest.raises(CommandError, match="--gid only permitted by root user"):
        sbatch.run(["--gid=daemon", "--wrap", "id"], lambda: controller)


def test_scancel_signals_arrays_tasks_and_the_batch_script():
    controller = RecordingController()
    assert scancel.run(["-s", "USR1", "--batch", "5_1", "6"], lambda: controller) == 0
    sent = [
        (request.sjob_id, request.signal, request.flags)
        for request in controller.requests
        if isinstance(request, KillStep)
    ]
    assert sent == [("5_1", 10, 1), ("6", 10, 1)]


class CancelController(RecordingController):
    """A fake controller with `count` jobs of uid 5 that refuses to cancel the last one.

    `supports_bulk_kill` sets whether it accepts requests that cancel many jobs at once.
    """

    def __init__(self, count: int, *, supports_bulk_kill: bool) -> None:
        super().__init__()
        self.jobs = [JobInfo(job_id=number, user_id=5, array_task_id=NO_VAL) for number in range(1, count + 1)]
        self.supports_bulk_kill = supports_bulk_kill

    def request(self, msg_type, record=None, *, address=None, version=None):
        """Respond to job queries, and record and respond to kill requests."""
        if isinstance(record, JobInfoRequest | UserJobsRequest):
            return JobInfoResponse(jobs=self.jobs)
        if msg_type is MessageType.REQUEST_FED_INFO:
            return DbFederation()
        if isinstance(record, KillJobs) and not self.supports_bulk_kill:
            raise RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
        self.requests.append(record)
        last = SelectedStep(step_id=StepId(job_id=len(self.jobs)), array_task_id=NO_VAL, het_job_offset=NO_VAL)
        if isinstance(record, KillJobs):
            has_last_job = record.jobs_array[-1] == str(len(self.jobs))
            return KillJobsResponse(jobs=[KillJobResult(error_code=Errno.ESLURM_ACCESS_DENIED, id=last)] * has_last_job)
        if record.sjob_id == str(len(self.jobs)):
            raise RpcError(Errno.ESLURM_ACCESS_DENIED)
        return ReturnCode()


@pytest.mark.parametrize(
    "args,expected",
    [("1_7.0", [(2, 0)]), ("-u 5 3.1", [(3, 1)]), ("-u 6 3.1", []), ("3.extern", [(3, 0xFFFFFFFC)])],
)
def test_scancel_of_step_targets_only_that_step(args, expected):
    controller = CancelController(17, supports_bulk_kill=True)
    controller.jobs[1].array_job_id, controller.jobs[1].array_task_id = 1, 7
    assert scancel.run(args.split(), lambda: controller) == 0
    assert [(request.step_id.job_id, request.step_id.step_id) for request in controller.requests] == expected


def test_bulk_scancel_names_rejected_hetjob_component(capsys):
    controller = CancelController(17, supports_bulk_kill=True)
    component = KillJobResult(Errno.ESLURM_ACCESS_DENIED, id=SelectedStep(StepId(job_id=3), NO_VAL, 1))
    ask = controller.request
    controller.request = lambda kind, request=None, **kwargs: (
        KillJobsResponse([component]) if isinstance(request, KillJobs) else ask(kind, request, **kwargs)
    )
    scancel.run(["-u", "5"], lambda: controller)
    assert "job id 3+1: " in capsys.readouterr().err


def test_scancel_sends_batches_of_1000_jobs(capsys):
    controller = CancelController(2500, supports_bulk_kill=True)
    assert scancel.run(["-u", "5", "-s", "TERM"], lambda: controller) == Errno.ESLURM_ACCESS_DENIED & 0xFF
    assert [(len(request.jobs_array), request.signal) for request in controller.requests] == [
        (1000, 15),
        (1000, 15),
        (500, 15),
    ]
    assert capsys.readouterr().err == "scancel: error: Kill job error on job id 2500: Access/permission denied\n"


def test_scancel_pending_targets_only_pending_array_tasks(monkeypatch):
    monkeypatch.setattr(scancel, "MAX_TASKS_PER_TARGET", 4)
    controller = CancelController(2, supports_bulk_kill=True)
    pending, running = controller.jobs
    pending.array_job_id, pending.array_task_str = 1, "0x2F8"
    running.array_job_id, running.array_task_id, running.job_state = 1, 2, 1
    assert scancel.run(["-u", "5", "-t", "PENDING"], lambda: controller) == 0
    assert [request.jobs_array for request in controller.requests] == [["1_[3-6]", "1_[7,9]"]]


def test_scancel_falls_back_to_single_requests(capsys):
    controller = CancelController(3, supports_bulk_kill=False)
    assert scancel.run(["-u", "5"], lambda: controller) == Errno.ESLURM_ACCESS_DENIED & 0xFF
    assert [request.sjob_id for request in controller.requests] == ["1", "2", "3"]
    assert capsys.readouterr().err == "scancel: error: Kill job error on job id 3: Access/permission denied\n"


def hetjob_components(directives: str) -> list[JobDescription]:
    """Return the job descriptions for a script with these semicolon-separated directives."""
    script = SCRIPT._replace(text="#!/bin/sh\n" + "".join(f"#SBATCH {item}\n" for item in directives.split(";")))
    return [
        build_job_description(item, script, "sbatch", 0) for item in sbatch._resolve_component_options(script, [{}])
    ]


def test_later_component_inherits_memory_signal_and_exclude():
    _, later = hetjob_components("--mem=4G -x n3 --signal=10@30 --time-min=5 -H -c4 -p big;hetjob;-n2")
    assert (later.pn_min_memory, later.exc_nodes, later.warn_signal, later.time_min) == (4096, "n3", 10, 5)
    assert (later.priority, later.min_cpus, later.partition) == (0, 2, None)


@pytest.mark.parametrize("line", ["hetjob # the writers", "hetjob#2", "PackJob\t# it's old"])
def test_hetjob_separator_may_have_comment(line):
    assert [component.num_tasks for component in hetjob_components(f"-n1;{line};-n2")] == [1, 2]


def test_component_option_replaces_conflicting_inherited_option():
    _, later, last = hetjob_components("--mem=4G --requeue;hetjob;--mem-per-cpu=50 --no-requeue;hetjob;-n1")
    assert (later.pn_min_memory, later.requeue) == (50 | MEM_PER_CPU, 0)
    assert last.pn_min_memory == JobDescription().pn_min_memory


@pytest.mark.parametrize("option", ["partition", "acctg_freq", "gres_flags", "wait_all_nodes"])
def test_empty_option_is_treated_as_unset(option):
    job, plain = (build_job_description(options, SCRIPT, "sbatch", 0) for options in ({option: ""}, {}))
    assert job.partition is None
    assert (job.acctg_freq, job.wait_all_nodes) == (plain.acctg_freq, plain.wait_all_nodes)
    assert job.bitflags | JobFlag.USE_DEFAULT_PART == plain.bitflags


@pytest.mark.parametrize("option", ["begin", "deadline"])
def test_an_empty_time_is_not_midnight(option):
    with pytest.raises(CommandError, match=f"Invalid --{option} specification"):
        build_job_description({option: ""}, SCRIPT, "sbatch", 0)


def test_a_job_cannot_begin_after_its_deadline():
    with pytest.raises(CommandError, match="--begin is later than --deadline"):
        build_job_description({"begin": "now+1hour", "deadline": "now+20minutes"}, SCRIPT, "sbatch", 1e9)


@pytest.mark.parametrize("line", ["#PBS -N other", "#BSUB -J other"])
@pytest.mark.parametrize(
    ("source", "name"), [("nowhere", "other"), ("typed", "job.sh"), ("variable", "job.sh"), ("script", "job.sh")]
)
def test_ignore_pbs_works_from_command_line_environment_and_script(line, source, name, tmp_path, monkeypatch):
    text = f"#!/bin/sh\n{line}\n" + "#SBATCH --ignore-pbs\n" * (source == "script")
    (path := tmp_path / "job.sh").write_text(text)
    monkeypatch.setenv("SBATCH_IGNORE_PBS", str(int(source == "variable")))
    controller, on_command_line = RecordingController(), source == "typed"
    sbatch.run([*["--ignore-pbs"] * on_command_line, str(path)], lambda: controller)
    assert controller.requests[0].name == name
    assert on_command_line or build_submission(SCRIPT._replace(text=text), [], "", controller).name == name


@pytest.mark.parametrize(
    ("option", "variant", "canonical"),
    [
        ("exclusive", "USER", "user"),
        ("open_mode", "APPEND", "append"),
        ("signal", "b:usr1", "B:USR1"),
        ("mem", "+10m", "10m"),
        ("nodes", "+2", "2"),
    ],
)
def test_option_values_ignore_case_and_plus_sign(option, variant, canonical):
    assert build_job_description({option: variant}, SCRIPT, "sbatch", 0) == build_job_description(
        {option: canonical}, SCRIPT, "sbatch", 0
    )
