"""What Slurm has learnt after 22.05 is sent in a version that can say it."""

import os
import time
from types import SimpleNamespace

import pytest

from flurm.client.any_release import _as_of, _first_for
from flurm.client.errors import CommandError, Refused
from flurm.client.job_fields.row import View
from flurm.client.layout import render
from flurm.client.sacct import command as sacct
from flurm.client.sacct.fields import COLUMNS, Line
from flurm.client.salloc.command import OPTIONS as SALLOC
from flurm.client.sbatch.options import from_environment, settled
from flurm.client.scontrol import command as scontrol
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.reservations import change
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue import command as squeue
from flurm.client.srun.launch import launch_request
from flurm.config.records import Config
from flurm.config.show_fields import DEBUG_FLAGS
from protocol.constants import (
    NO_VAL,
    NO_VAL16,
    JobFlag,
    JobShared,
    JobState,
    LaunchFlag,
    NodeState,
    NodeStateFlag,
    PartitionFlag,
    ReservationFlag,
)
from protocol.messages import (
    DbJob,
    DbStep,
    JobDescriptionList,
    JobInfo,
    NodeInfo,
    StepCreateResponse,
    StepId,
    StepInfo,
    StepLayout,
)
from protocol.versions import Version
from tests.client.test_habits import submitted


@pytest.mark.parametrize(("word", "value"), [("--oom-kill-step", 1), ("--oom-kill-step=0", 0)])
def test_a_job_says_whether_a_step_ends_with_a_task_that_is_out_of_memory(word, value):
    job = submitted(word, "--wrap=true")
    assert job.oom_kill_step == value and f"SLURM_OOM_KILL_STEP={value}" in job.environment
    assert _first_for(job) == _first_for(JobDescriptionList([job])) == Version.V24_11


@pytest.mark.parametrize(("listed", "least", "most"), [("1,2,4", 1, 4), ("2-9:2", 2, 8), ("8,2-3", 2, 8)])
def test_a_job_lists_the_numbers_of_nodes_that_it_can_use(listed, least, most):
    job = submitted(f"-N{listed}", "--wrap=true")
    assert (job.min_nodes, job.max_nodes, job.job_size_str, _first_for(job)) == (least, most, listed, Version.V23_11)


@pytest.mark.parametrize(
    ("word", "said"),
    [("-N1,,2", "not a valid node count"), ("-N4-2:1", "not a valid node count"), ("-N1-4:0", "not a valid node count"),
     ("-N0,1", "not a valid node count"), ("--tres-bind=gres/nic:closest", "only gres/gpu:BINDING"),
     ("--tres-bind=gres/gpu:none+gres/nic:none", "only gres/gpu:BINDING")],
)  # fmt: skip
def test_what_these_commands_cannot_send_is_refused(word, said):
    with pytest.raises(CommandError, match=said):
        submitted(word, "--wrap=true")


@pytest.mark.parametrize(("how", "sent"), [("closest", "closest"), ("verbose,map:1,0", "verbose,map_gpu:1,0")])
def test_cards_are_bound_in_the_newer_words(how, sent):
    job = submitted("--gres=gpu:2", f"--tres-bind=gres/gpu:{how}", "--wrap=true")
    assert job.tres_bind == f"gpu:{sent}" and f"SLURM_GPU_BIND={sent}" in job.environment


@pytest.mark.parametrize(
    ("script", "typed"),
    [({"nodes": "1,2,4"}, {"nodes": "3"}), ({"tres_per_task": "cpu=4"}, {"cpus_per_task": "2"}),
     ({"tres_bind": "gres/gpu:closest"}, {"gpu_bind": "none"})],
)  # fmt: skip
def test_what_is_typed_goes_before_the_newer_words_of_a_script(script, typed):
    assert settled(script, typed) == typed


def test_the_parts_of_a_job_are_spelt_for_a_newer_release_too():
    parts = JobDescriptionList([submitted("--gres=gpu:1", "--wrap=true")])
    assert _as_of(Version.V24_11, parts).job_req_list[0].tres_per_node == "gres/gpu:1"


@pytest.mark.parametrize("cards", ["gres/gpu:a100=2", "gres/gpu:a100:2"])
def test_cards_are_reserved_on_each_of_so_many_nodes(cards):
    asked = change([Pair("NodeCnt", "3"), Pair("TRESPerNode", cards)])
    sent = _as_of(_first_for(asked), asked)
    assert (sent.node_cnt, sent.tres_str, sent.flags) == (3, "gres/gpu:a100=2", ReservationFlag.TRES_PER_NODE)


def test_cards_are_reserved_in_all():
    assert change([Pair("TRES", "gres/gpu=4,node=2")]).tres_str == "gres/gpu=4"


def test_flags_of_cards_are_a_list_without_contradictions():
    wanted = JobFlag.GRES_ENFORCE_BIND | JobFlag.GRES_ALLOW_TASK_SHARING
    job = submitted("--gres-flags=enforce-binding,allow-task-sharing", "--wrap=true")
    assert job.bitflags & wanted == wanted
    made = StepCreateResponse(step_layout=StepLayout())
    assert launch_request(StepId(), made, job, {}, Version.V22_05).flags & LaunchFlag.GRES_ALLOW_TASK_SHARING
    with pytest.raises(CommandError, match="gres-flags"):
        submitted("--gres-flags=enforce-binding,disable-binding", "--wrap=true")


def test_the_nodes_of_a_step_are_told_what_to_profile():
    job, made = submitted("--profile=task", "--wrap=true"), StepCreateResponse(step_layout=StepLayout())
    assert launch_request(StepId(), made, job, {}, Version.V22_05).profile == job.profile == 4


def test_a_job_asks_for_its_part_of_the_topology_alone():
    job = submitted("--exclusive=topo", "--wrap=true")
    assert (job.shared, _first_for(job)) == (JobShared.TOPO, Version.V24_11)


def test_a_variable_says_what_each_task_wants(monkeypatch):
    monkeypatch.setenv("SBATCH_TRES_PER_TASK", "cpu=3")
    assert (submitted("--wrap=true").cpus_per_task, submitted("-c2", "--wrap=true").cpus_per_task) == (3, 2)
    told = dict(from_environment({"SALLOC_TRES_PER_TASK": "cpu=3", "SALLOC_TRES_BIND": "gres/gpu:none"}, SALLOC))
    assert settled(told, {}) == {"cpus_per_task": "3", "gpu_bind": "none"}


def listed(*words):
    now_s = int(time.time())
    common = {"work_dir": "/w", "name": "fit", "partition": "p", "array_task_id": NO_VAL}
    runs = common | {"job_state": JobState.RUNNING, "batch_host": "n1"}
    jobs = [
        JobInfo(**runs, job_id=7, start_time=now_s - 600, std_out="%x-%3j-%r.%N", restart_cnt=1),
        JobInfo(**runs | {"array_task_id": 1}, job_id=9, array_job_id=8, start_time=now_s - 30),
        JobInfo(**common, job_id=8, array_job_id=8, array_task_str="0xc"),
        JobInfo(**common, job_id=10, std_out="/o/%j.%N"),
    ]
    lines = render(*squeue.job_lines(squeue.understand(["-SA", *words]), jobs, View(now_s)), header=False)
    return [" ".join(line.split()) for line in lines]


@pytest.mark.parametrize(
    ("words", "lines"),
    [
        ("--only-job-state", ["7 R", "8_[2-3] PD", "8_1 R", "10 PD"]),
        ("-o%i --running-over=1", ["7"]),
        ("-o%i --running-under=9:00", ["8_1"]),
        ("-o%i --running-over=0:10 --running-under=1:00:00", ["7", "8_1"]),
        ("-Ostdout:40", ["%x-%3j-%r.%N", "/w/slurm-%A_%a.out", "/w/slurm-%A_%a.out", "/o/%j.%N"]),
        ("-Ostdout:40 --expand-patterns", ["/w/fit-007-1.n1", "/w/slurm-8_%a.out", "/w/slurm-8_1.out", "/o/10.%N"]),
        ("-Ostderr:40 --expand-patterns -r -j8", ["/w/slurm-8_2.out", "/w/slurm-8_3.out", "/w/slurm-8_1.out"]),
    ],
)
def test_squeue_chooses_and_shows_as_the_newer_one(words, lines):
    assert listed(*words.split()) == lines


def test_squeue_shows_the_jobs_and_steps_of_others():
    users = (os.getuid(), os.getuid() + 1)
    jobs = [JobInfo(job_id=7 + at, user_id=user, array_task_id=NO_VAL) for at, user in enumerate(users)]
    steps = [StepInfo(user_id=user) for user in users]
    assert [job.job_id for job in squeue.job_lines(squeue.understand(["--notme"]), jobs, View(0))[1]] == [8]
    assert list(squeue.step_lines(squeue.understand(["-s", "--notme"]), steps, View(0))[1]) == steps[1:]


@pytest.mark.parametrize(
    ("fields", "shown"),
    [({"shared": JobShared.NONE, "exc_nodes": "n3"}, "NODE No 2 n3"), ({"shared": JobShared.USER}, "USER No 2"),
     ({"shared": JobShared.OK, "cronspec": "@daily"}, "NO Yes 2"), ({"shared": NO_VAL16}, "NO No 2")],
)  # fmt: skip
def test_squeue_has_the_newer_columns(fields, shown):
    job = JobInfo(job_id=7, array_task_id=NO_VAL, cpus_per_task=2, **fields)
    request = squeue.understand(["-O", "Exclusive,CronJob,CPUsPerTask,ExcNodes"])
    assert [line.split() for line in render(*squeue.job_lines(request, [job], View(0)), header=False)] == [
        shown.split()
    ]


@pytest.mark.parametrize(
    ("states", "nodes"),
    [("~idle", "c"), ("idle+drain", "b"), ("idle+~drain", "a,d"), ("~idle,drain", "b,c"), ("~idle&~down", ""),
     ("reboot_issued", "d"), ("reboot_requested", "c"), ("maintenance", ""), ("inval", "b")],
)  # fmt: skip
def test_sinfo_chooses_by_states_in_the_newer_words(states, nodes):
    flags = NodeStateFlag
    having = {
        "a": NodeState.IDLE, "b": NodeState.IDLE | flags.DRAIN | flags.INVALID_REG,
        "c": NodeState.DOWN | flags.REBOOT_REQUESTED, "d": NodeState.IDLE | flags.REBOOT_ISSUED,
    }  # fmt: skip
    request = sinfo.understand(["-t", states])
    assert ",".join(name for name, state in having.items() if request.shows(NodeInfo(node_state=state))) == nodes


def test_the_opposite_of_no_state_is_refused():
    with pytest.raises(CommandError, match="Bad state string"):
        sinfo.understand(["-t", "~"])


def test_squeue_chooses_steps_by_their_time_too():
    steps = [StepInfo(run_time=each) for each in (30, 90, 600)]
    request = squeue.understand(["-s", "--running-over=1", "--running-under=5"])
    assert [each.run_time for each in squeue.step_lines(request, steps, View(0))[1]] == [90]


@pytest.mark.parametrize(("nodes", "file"), [("n[2-3]", "/w/fit-7.n2"), ("None assigned", "/w/fit-7.%N")])
def test_sacct_names_the_files_of_a_script(nodes, file):
    job = DbJob(jobid=7, jobname="fit", work_dir="/w", nodes=nodes, std_out="%x-%j.%N")
    sacct._name_files([job])
    assert (job.std_out, job.std_err) == (file, None)


def test_sacct_shows_no_exit_code_of_a_step_whose_end_nobody_has_told():
    (column,) = (each for each in COLUMNS if each.title == "ExitCode")
    steps = (None, DbStep(exitcode=NO_VAL), DbStep(exitcode=9))
    assert [column.value(Line(DbJob(exitcode=NO_VAL), each, None)) for each in steps] == ["0:0", "", "0:9"]


def sent_by_scontrol(line):
    sent = []
    controller = SimpleNamespace(config=Config(), ask=lambda msg_type, record: sent.append(record))
    assert scontrol.run(line.split(), lambda: controller) == 0
    return sent[0]


@pytest.mark.parametrize(
    ("line", "fields", "version"),
    [
        ("update job=7 extra=x", {"extra": "x"}, Version.V23_11),
        ("update job=7 mcslabel=lab", {"mcs_label": "lab"}, Version.V24_11),
        ("update job=7 gres=gres/gpu:a:2,shard", {"tres_per_node": "gres:gpu:a:2,gres:shard"}, Version.V22_05),
        ("update job=7 TresPerNode=gres/gpu:2", {"tres_per_node": "gres:gpu:2"}, Version.V22_05),
        ("update job=7 TresPerJob=gres/gpu:2", {"tres_per_job": "gres:gpu:2"}, Version.V22_05),
        ("update job=7 clusters=a,b", {"clusters": "a,b"}, Version.V22_05),
        ("update partition=p MaxCPUsPerSocket=4", {"max_cpus_per_socket": 4}, Version.V23_11),
        ("update partition=p PowerDownOnIdle=yes", {"flags": PartitionFlag.PDOI}, Version.V23_11),
        ("update partition=p Exclusive=node", {"max_share": 0, "flags": PartitionFlag.EXC_USER_CLR}, Version.V22_05),
        ("update partition=p Exclusive=yes", {"flags": PartitionFlag.EXCLUSIVE_USER}, Version.V22_05),
        ("update partition=p Exclusive=user", {"flags": PartitionFlag.EXCLUSIVE_USER | PartitionFlag.EXC_TOPO_CLR},
         Version.V26_05),
        ("update res=r comment=", {"comment": ""}, Version.V24_11),
        ("update res=r qos+=a,b allowedpartitions=p", {"qos": "+a,+b", "allowed_parts": "p"}, Version.V25_11),
    ],
)  # fmt: skip
def test_scontrol_changes_what_later_releases_have_in_a_version_that_can_say_it(line, fields, version):
    sent = sent_by_scontrol(line)
    assert ({name: getattr(sent, name) for name in fields}, _first_for(sent)) == (fields, version)


def test_cores_for_each_node_are_not_sent_as_their_sum():
    wish = change([Pair("nodes", "n[1-2]"), Pair("corecnt", "1,3")])
    assert _as_of(Version.V22_05, wish).core_cnts == [1, 3]
    with pytest.raises(Refused):
        _as_of(Version.V24_11, wish)


def test_cards_are_asked_for_as_newer_releases_show_them():
    assert submitted("--gres=gres/gpu:2", "--wrap=true").tres_per_node == "gres:gpu:2"


@pytest.mark.parametrize("line", ["setdebugflags -gres +steps", "-v setdebugf +steps -Gres -Q"])
def test_a_debug_flag_that_is_taken_back_is_no_option(line):
    sent = sent_by_scontrol(line)
    assert (sent.debug_flags_plus, sent.debug_flags_minus) == (DEBUG_FLAGS["Steps"], DEBUG_FLAGS["Gres"])


def test_a_jobs_age_is_reset_by_a_word_alone():
    flags = sent_by_scontrol("update job=7 ResetAccrueTime").bitflags
    assert flags == sent_by_scontrol("update job=7 nice=1").bitflags | JobFlag.RESET_ACCRUE_TIME


@pytest.mark.parametrize(
    ("newer", "older"),
    [("up n[1-2]", "nodename=n[1-2] state=power_up"), ("DOWN ALL", "nodename=ALL state=power_down"),
     ("down asap n1 Reason=hot", "nodename=n1 state=power_down_asap reason=hot"),
     ("down force n1", "nodename=n1 state=power_down_force")],
)  # fmt: skip
def test_power_is_another_word_for_an_update(newer, older):
    assert sent_by_scontrol(f"power {newer}") == sent_by_scontrol(f"update {older}")


@pytest.mark.parametrize(
    "words", ["", "up", "down force", "up asap n1", "up n1 reason=x", "down n1 n2", "down n1 action=a"]
)
def test_power_switches_nothing_for_a_slip(words):
    with pytest.raises(CommandError, match="expected `power up NODES`"):
        sent_by_scontrol(f"power {words}")
