"""What sbatch makes of its options, compared with what Slurm's sent for the same ones."""

from __future__ import annotations

import grp
import os
from pathlib import Path

import pytest

from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.sbatch import command as sbatch
from flurm.client.sbatch.request import Script, describe
from flurm.client.scancel import command as scancel
from flurm.client.submitting import described
from flurm.client.texts import moment
from protocol.auth import MungeKey, Signer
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
    SubmitResponse,
    UserJobsRequest,
    WillRunResponse,
)
from protocol.schema import Record

SCRIPT = Script("#!/bin/sh\ntrue\n", "job.sh", ["/x/job.sh"])


class Submissions(Controller):
    """Accepts everything and keeps it; `refusal` is answered instead."""

    def __init__(self, refusal: Refused | None = None) -> None:
        super().__init__([("localhost", 1)], Signer(MungeKey(bytes(32)), 0, 0))
        self.kept: list[Record | None] = []
        self.refusal = refusal

    def ask(
        self,
        msg_type: MessageType,
        record: Record | None = None,
        *,
        address: tuple[str, int] | None = None,
        version=None,
    ) -> Record:
        """Keep the record and answer."""
        if self.refusal is not None:
            raise self.refusal
        self.kept.append(record)
        return SubmitResponse(job_id=7) if isinstance(record, JobDescription) else ReturnCode()


def test_counts_become_what_slurm_sends():
    job = describe({"ntasks": "2", "nodes": "2"}, SCRIPT, "sbatch", 0)
    assert (job.num_tasks, job.min_nodes, job.max_nodes, job.min_cpus) == (2, 2, 2, 2)
    assert job.bitflags == 503332864
    assert "SLURM_NTASKS=2" in job.environment and "SLURM_NPROCS=2" in job.environment


def test_the_cards_of_each_node_are_dealt_to_as_many_tasks_as_they_suffice_for():
    assert describe({"nodes": "2", "gpus_per_node": "4", "gpus_per_task": "1"}, SCRIPT, "sbatch", 0).num_tasks == 8


@pytest.mark.parametrize(("option", "field"), [("gpus_per_socket", "tres_per_socket"), ("mem_per_gpu", "mem_per_tres")])
def test_a_zero_that_a_template_leaves_for_gpus_needs_no_other_option(option, field):
    assert getattr(describe({option: "0"}, SCRIPT, "sbatch", 0), field) == "gres:gpu:0"


def test_memory_nice_and_flags():
    options = {"mem_per_cpu": "1G", "nice": None, "hold": None, "no_requeue": None, "exclusive": "user"}
    job = describe(options, SCRIPT, "sbatch", 0)
    assert job.pn_min_memory == 1024 | MEM_PER_CPU
    assert (job.nice, job.priority, job.requeue, job.shared) == (NICE_OFFSET + 100, 0, 0, 2)
    assert job.bitflags & JobFlag.USE_DEFAULT_PART


@pytest.mark.parametrize(
    ("options", "complaint", "status"),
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
def test_what_makes_no_sense_is_refused_with_slurms_words(options: dict[str, str], complaint: str, status: int):
    with pytest.raises(CommandError) as caught:
        describe(options, SCRIPT, "sbatch", 0)
    assert (str(caught.value), caught.value.status) == (complaint, status)


def test_a_script_with_arguments_is_submitted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH -J lines -n 3\ntrue\n")
    controller = Submissions()
    assert sbatch.run(["-n", "2", "job.sh", "a", "-n"], lambda: controller) == 0
    (job,) = controller.kept
    assert isinstance(job, JobDescription)
    assert (job.name, job.num_tasks, job.argv) == ("lines", 2, [str(tmp_path / "job.sh"), "a", "-n"])
    assert capsys.readouterr().out == "Submitted batch job 7\n"


def test_what_the_site_says_to_a_test_of_a_submission_is_told(monkeypatch, capsys):
    controller = Submissions()
    monkeypatch.setattr(controller, "ask", lambda *_, **__: WillRunResponse(job_id=7, job_submit_user_msg="a\nb"))
    assert sbatch.run(["--test-only", "--wrap", "true"], lambda: controller) == 0
    assert capsys.readouterr().err.startswith("sbatch: a\nsbatch: b\nsbatch: Job 7 to start at ")


def test_a_test_of_a_heterogeneous_job_tells_one_start_for_all_parts(monkeypatch, capsys):
    controller, sent = Submissions(), []
    answers = iter([(60, "n10"), (120, "n[9-10]")])

    def ask(_, job, **__):
        sent.append((bool(job.script), job.array_inx))
        start_s, nodes = next(answers)
        return WillRunResponse(job_id=7, start_time=start_s, node_list=nodes, proc_cnt=job.num_tasks)

    monkeypatch.setattr(controller, "ask", ask)
    assert sbatch.run(["--test-only", "-a1", "-n1", ":", "-n2", "--wrap", "true"], lambda: controller) == 0
    assert capsys.readouterr().err == f"sbatch: Job 7 to start at {moment(120)} using 3 processors on n[9-10]\n"
    assert sent == [(True, "1"), (False, "1")]


def test_a_refusal_is_told_with_the_controllers_words(capsys: pytest.CaptureFixture[str]):
    refusal = Refused(Errno.ESLURM_INVALID_PARTITION_NAME, "invalid partition specified: nope")
    with pytest.raises(CommandError) as caught:
        sbatch.run(["-p", "nope", "--wrap", "true"], lambda: Submissions(refusal))
    assert str(caught.value) == "sbatch: error: Batch job submission failed: Invalid partition name specified"
    assert capsys.readouterr().err == "sbatch: error: invalid partition specified: nope\n"


def test_root_submits_with_another_group_and_nobody_else_does(monkeypatch: pytest.MonkeyPatch):
    controller, group = Submissions(), grp.getgrnam("daemon").gr_gid
    monkeypatch.setattr(os, "getuid", lambda: 0)
    assert sbatch.run(["--gid=daemon", "--wrap", "id"], lambda: controller) == 0
    assert [(job.user_id, job.group_id) for job in controller.kept if isinstance(job, JobDescription)] == [(0, group)]
    with pytest.raises(CommandError, match="Invalid --gid specification"):
        sbatch.run(["--gid=nosuch", "--wrap", "id"], lambda: controller)
    monkeypatch.setattr(os, "getuid", lambda: 1001)
    with pytest.raises(CommandError, match="--gid only permitted by root user"):
        sbatch.run(["--gid=daemon", "--wrap", "id"], lambda: controller)


def test_scancel_signals_arrays_tasks_and_the_batch_script():
    controller = Submissions()
    assert scancel.run(["-s", "USR1", "--batch", "5_1", "6"], lambda: controller) == 0
    sent = [(each.sjob_id, each.signal, each.flags) for each in controller.kept if isinstance(each, KillStep)]
    assert sent == [("5_1", 10, 1), ("6", 10, 1)]


class Holder(Submissions):
    """Has `count` jobs of user 5; `knows` whether it takes many to cancel at once, and refuses the last one."""

    def __init__(self, count: int, *, knows: bool) -> None:
        super().__init__()
        self.jobs = [JobInfo(job_id=number, user_id=5, array_task_id=NO_VAL) for number in range(1, count + 1)]
        self.knows = knows

    def ask(self, msg_type, record=None, *, address=None, version=None):
        """Jobs are listed; whatever else is asked is kept."""
        if isinstance(record, JobInfoRequest | UserJobsRequest):
            return JobInfoResponse(jobs=self.jobs)
        if msg_type is MessageType.REQUEST_FED_INFO:
            return DbFederation()
        if isinstance(record, KillJobs) and not self.knows:
            raise Refused(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
        self.kept.append(record)
        last = SelectedStep(step_id=StepId(job_id=len(self.jobs)), array_task_id=NO_VAL, het_job_offset=NO_VAL)
        if isinstance(record, KillJobs):
            found = record.jobs_array[-1] == str(len(self.jobs))
            return KillJobsResponse(jobs=[KillJobResult(error_code=Errno.ESLURM_ACCESS_DENIED, id=last)] * found)
        if record.sjob_id == str(len(self.jobs)):
            raise Refused(Errno.ESLURM_ACCESS_DENIED)
        return ReturnCode()


@pytest.mark.parametrize(
    "words,meant",
    [("1_7.0", [(2, 0)]), ("-u 5 3.1", [(3, 1)]), ("-u 6 3.1", []), ("3.extern", [(3, 0xFFFFFFFC)])],
)
def test_scancel_of_a_step_hits_neither_another_job_nor_all_of_its_own(words, meant):
    controller = Holder(17, knows=True)
    controller.jobs[1].array_job_id, controller.jobs[1].array_task_id = 1, 7
    assert scancel.run(words.split(), lambda: controller) == 0
    assert [(each.step_id.job_id, each.step_id.step_id) for each in controller.kept] == meant


def test_scancel_names_the_part_that_was_refused_among_many_jobs(capsys):
    controller = Holder(17, knows=True)
    part = KillJobResult(Errno.ESLURM_ACCESS_DENIED, id=SelectedStep(StepId(job_id=3), NO_VAL, 1))
    ask = controller.ask
    controller.ask = lambda kind, asked=None, **how: (
        KillJobsResponse([part]) if isinstance(asked, KillJobs) else ask(kind, asked, **how)
    )
    scancel.run(["-u", "5"], lambda: controller)
    assert "job id 3+1: " in capsys.readouterr().err


def test_scancel_picks_many_jobs_and_cancels_a_thousand_at_once(capsys):
    controller = Holder(2500, knows=True)
    assert scancel.run(["-u", "5", "-s", "TERM"], lambda: controller) == Errno.ESLURM_ACCESS_DENIED & 0xFF
    assert [(len(each.jobs_array), each.signal) for each in controller.kept] == [(1000, 15), (1000, 15), (500, 15)]
    assert capsys.readouterr().err == "scancel: error: Kill job error on job id 2500: Access/permission denied\n"


def test_scancel_of_what_waits_names_the_waiting_tasks_of_an_array_and_not_the_array(monkeypatch):
    monkeypatch.setattr(scancel, "TASKS_AT_ONCE", 4)
    controller = Holder(2, knows=True)
    rest, running = controller.jobs
    rest.array_job_id, rest.array_task_str = 1, "0x2F8"
    running.array_job_id, running.array_task_id, running.job_state = 1, 2, 1
    assert scancel.run(["-u", "5", "-t", "PENDING"], lambda: controller) == 0
    assert [each.jobs_array for each in controller.kept] == [["1_[3-6]", "1_[7,9]"]]


def test_scancel_cancels_one_by_one_where_that_is_all_that_the_controller_knows(capsys):
    controller = Holder(3, knows=False)
    assert scancel.run(["-u", "5"], lambda: controller) == Errno.ESLURM_ACCESS_DENIED & 0xFF
    assert [each.sjob_id for each in controller.kept] == ["1", "2", "3"]
    assert capsys.readouterr().err == "scancel: error: Kill job error on job id 3: Access/permission denied\n"


def parts_of(directives: str) -> list[JobDescription]:
    script = SCRIPT._replace(text="#!/bin/sh\n" + "".join(f"#SBATCH {each}\n" for each in directives.split(";")))
    return [describe(each, script, "sbatch", 0) for each in sbatch._options_by_part(script, [{}])]


def test_a_later_part_has_the_memory_signal_and_excluded_nodes_of_the_first():
    _, later = parts_of("--mem=4G -x n3 --signal=10@30 --time-min=5 -H -c4 -p big;hetjob;-n2")
    assert (later.pn_min_memory, later.exc_nodes, later.warn_signal, later.time_min) == (4096, "n3", 10, 5)
    assert (later.priority, later.min_cpus, later.partition) == (0, 2, None)


@pytest.mark.parametrize("line", ["hetjob # the writers", "hetjob#2", "PackJob\t# it's old"])
def test_the_line_between_parts_may_have_a_comment(line):
    assert [part.num_tasks for part in parts_of(f"-n1;{line};-n2")] == [1, 2]


def test_what_a_later_part_asks_for_in_another_way_counts_alone():
    _, later, last = parts_of("--mem=4G --requeue;hetjob;--mem-per-cpu=50 --no-requeue;hetjob;-n1")
    assert (later.pn_min_memory, later.requeue) == (50 | MEM_PER_CPU, 0)
    assert last.pn_min_memory == JobDescription().pn_min_memory


@pytest.mark.parametrize("option", ["partition", "acctg_freq", "gres_flags", "wait_all_nodes"])
def test_what_a_template_has_left_empty_is_not_asked_for(option):
    asked, plain = (describe(options, SCRIPT, "sbatch", 0) for options in ({option: ""}, {}))
    assert asked.partition is None
    assert (asked.acctg_freq, asked.wait_all_nodes) == (plain.acctg_freq, plain.wait_all_nodes)
    assert asked.bitflags | JobFlag.USE_DEFAULT_PART == plain.bitflags


@pytest.mark.parametrize("option", ["begin", "deadline"])
def test_an_empty_time_is_not_midnight(option):
    with pytest.raises(CommandError, match=f"Invalid --{option} specification"):
        describe({option: ""}, SCRIPT, "sbatch", 0)


def test_a_job_cannot_begin_after_its_deadline():
    with pytest.raises(CommandError, match="--begin is later than --deadline"):
        describe({"begin": "now+1hour", "deadline": "now+20minutes"}, SCRIPT, "sbatch", 1e9)


@pytest.mark.parametrize("line", ["#PBS -N other", "#BSUB -J other"])
@pytest.mark.parametrize(
    ("where", "name"), [("nowhere", "other"), ("typed", "job.sh"), ("variable", "job.sh"), ("script", "job.sh")]
)
def test_lines_for_other_systems_are_ignored_wherever_that_is_asked_for(line, where, name, tmp_path, monkeypatch):
    text = f"#!/bin/sh\n{line}\n" + "#SBATCH --ignore-pbs\n" * (where == "script")
    (path := tmp_path / "job.sh").write_text(text)
    monkeypatch.setenv("SBATCH_IGNORE_PBS", str(int(where == "variable")))
    controller, is_typed = Submissions(), where == "typed"
    sbatch.run([*["--ignore-pbs"] * is_typed, str(path)], lambda: controller)
    assert controller.kept[0].name == name
    assert is_typed or described(SCRIPT._replace(text=text), [], "", controller).name == name


@pytest.mark.parametrize(
    ("option", "typed", "plain"),
    [
        ("exclusive", "USER", "user"),
        ("open_mode", "APPEND", "append"),
        ("signal", "b:usr1", "B:USR1"),
        ("mem", "+10m", "10m"),
        ("nodes", "+2", "2"),
    ],
)
def test_capitals_and_a_plus_change_no_value(option, typed, plain):
    assert describe({option: typed}, SCRIPT, "sbatch", 0) == describe({option: plain}, SCRIPT, "sbatch", 0)
