"""Options added to Slurm after 22.05 are sent with a protocol version that can express them."""

import os
import time

import pytest

from flurm.client.errors import CommandError, RpcError
from flurm.client.format_strings import render
from flurm.client.job_fields.schema import FormatContext
from flurm.client.sacct import command as sacct
from flurm.client.sacct.fields import COLUMNS, SacctRow
from flurm.client.salloc.command import OPTIONS as SALLOC
from flurm.client.sbatch.options import options_from_env, resolve_options
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.reservations import parse_reservation
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue import command as squeue
from flurm.client.srun.launch import build_launch_request
from flurm.client.srun.options import effective_options
from flurm.client.version_negotiation import adapt_request, min_version_for
from flurm.config.option_codes import DEBUG_FLAGS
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
from tests.support.client.fake_controllers import run_sbatch, sent_by_scontrol


@pytest.mark.parametrize(("arg", "value"), [("--oom-kill-step", 1), ("--oom-kill-step=0", 0)])
def test_oom_kill_step_is_sent_with_24_11_protocol(arg, value):
    job = run_sbatch(arg, "--wrap=true")
    assert job.oom_kill_step == value and f"SLURM_OOM_KILL_STEP={value}" in job.environment
    assert min_version_for(job) == min_version_for(JobDescriptionList([job])) == Version.V24_11


@pytest.mark.parametrize(("sizes", "min_nodes", "max_nodes"), [("1,2,4", 1, 4), ("2-9:2", 2, 8), ("8,2-3", 2, 8)])
def test_nodes_option_accepts_list_of_sizes(sizes, min_nodes, max_nodes):
    job = run_sbatch(f"-N{sizes}", "--wrap=true")
    assert (job.min_nodes, job.max_nodes, job.job_size_str, min_version_for(job)) == (
        min_nodes,
        max_nodes,
        sizes,
        Version.V23_11,
    )


@pytest.mark.parametrize(
    ("arg", "message"),
    [("-N1,,2", "not a valid node count"), ("-N4-2:1", "not a valid node count"), ("-N1-4:0", "not a valid node count"),
     ("-N0,1", "not a valid node count"), ("--tres-bind=gres/nic:near", "expected gres/NAME:BINDING"),
     ("--tres-bind=gres/gpu:none+nic:none", "expected gres/NAME:BINDING")],
)  # fmt: skip
def test_invalid_node_counts_and_unsupported_tres_bind_are_rejected(arg, message):
    with pytest.raises(CommandError, match=message):
        run_sbatch(arg, "--wrap=true")


@pytest.mark.parametrize(("binding", "sent"), [("closest", "closest"), ("verbose,map:1,0", "verbose,map_gpu:1,0")])
def test_tres_bind_sets_gpu_binding(binding, sent):
    job = run_sbatch("--gres=gpu:2", f"--tres-bind=gres/gpu:{binding}", "--wrap=true")
    assert job.tres_bind == f"gpu:{sent}" and f"SLURM_GPU_BIND={sent}" in job.environment


@pytest.mark.parametrize(
    ("script", "cli_options"),
    [({"nodes": "1,2,4"}, {"nodes": "3"}), ({"tres_per_task": "cpu=4"}, {"cpus_per_task": "2"}),
     ({"tres_bind": "gres/gpu:closest"}, {"gpu_bind": "none"})],
)  # fmt: skip
def test_command_line_overrides_newer_equivalent_in_script(script, cli_options):
    assert resolve_options(script, cli_options) == cli_options


def test_hetjob_components_use_gres_syntax_of_newer_release():
    components = JobDescriptionList([run_sbatch("--gres=gpu:1", "--wrap=true")])
    assert adapt_request(Version.V24_11, components).job_req_list[0].tres_per_node == "gres/gpu:1"


@pytest.mark.parametrize("gpus", ["gres/gpu:a100=2", "gres/gpu:a100:2"])
def test_reservation_accepts_gpus_per_node(gpus):
    request = parse_reservation([Pair("NodeCnt", "3"), Pair("TRESPerNode", gpus)])
    sent = adapt_request(min_version_for(request), request)
    assert (sent.node_cnt, sent.tres_str, sent.flags) == (3, "gres/gpu:a100=2", ReservationFlag.TRES_PER_NODE)


def test_reservation_accepts_total_gpus():
    assert parse_reservation([Pair("TRES", "gres/gpu=4,node=2")]).tres_str == "gres/gpu=4"


def test_gres_flags_accepts_list_and_rejects_conflicts():
    expected = JobFlag.GRES_ENFORCE_BIND | JobFlag.GRES_ALLOW_TASK_SHARING
    job = run_sbatch("--gres-flags=enforce-binding,allow-task-sharing", "--wrap=true")
    assert job.bitflags & expected == expected
    response = StepCreateResponse(step_layout=StepLayout())
    assert build_launch_request(StepId(), response, job, {}, Version.V22_05).flags & LaunchFlag.GRES_ALLOW_TASK_SHARING
    with pytest.raises(CommandError, match="gres-flags"):
        run_sbatch("--gres-flags=enforce-binding,disable-binding", "--wrap=true")


def test_launch_request_carries_profile():
    job, response = run_sbatch("--profile=task", "--wrap=true"), StepCreateResponse(step_layout=StepLayout())
    assert build_launch_request(StepId(), response, job, {}, Version.V22_05).profile == job.profile == 4


def test_segment_options_are_sent_with_24_11_protocol():
    job = run_sbatch("-N4", "--segment=2", "--spread-segments", "--consolidate-segments", "--wrap=true")
    assert (job.segment_size, min_version_for(job)) == (2, Version.V24_11)
    assert job.bitflags & JobFlag.SPREAD_SEGMENTS and job.bitflags & JobFlag.CONSOLIDATE_SEGMENTS


def test_exclusive_topo_is_sent_with_24_11_protocol():
    job = run_sbatch("--exclusive=topo", "--wrap=true")
    assert (job.shared, min_version_for(job)) == (JobShared.TOPO, Version.V24_11)


def test_tres_per_task_is_read_from_environment(monkeypatch):
    monkeypatch.setenv("SBATCH_TRES_PER_TASK", "cpu=3")
    assert (run_sbatch("--wrap=true").cpus_per_task, run_sbatch("-c2", "--wrap=true").cpus_per_task) == (3, 2)
    env_options = dict(options_from_env({"SALLOC_TRES_PER_TASK": "cpu=3", "SALLOC_TRES_BIND": "gres/gpu:none"}, SALLOC))
    assert resolve_options(env_options, {}) == {"cpus_per_task": "3", "gpu_bind": "none"}


@pytest.mark.parametrize(
    ("args", "fields", "version"),
    [
        ("--tres-per-task=cpu=2,license/a=3", {"cpus_per_task": 2, "tres_per_task": "license/a=3"}, Version.V23_11),
        ("--tres-per-task=gres/gpu:a=1,gres:gpu:b", {"tres_per_task": "gres:gpu:a:1,gres:gpu:b:1"}, Version.V22_05),
        ("--tres-per-task=gres/gpu=a:2", {"tres_per_task": "gres:gpu:a:2"}, Version.V22_05),
        ("--tres-per-task=gres/gpu,gres/nic:2",
         {"tres_per_task": "gres/gpu:1,gres/nic:2", "tres_bind": "gres/nic:per_task:2"}, Version.V23_11),
        ("--tres-per-task=gres/nic=2 --tres-bind=gres/nic:none+gres/gpu:closest",
         {"tres_bind": "gres/gpu:closest+gres/nic:none"}, Version.V23_11),
        ("--resources=b:2 -La", {"licenses": "a,b:2"}, Version.V22_05),
        ("--container=/c --container-type=oci", {"container": "/c"}, Version.V22_05),
    ],
)  # fmt: skip
def test_job_options_of_26_05_are_sent(args, fields, version):
    job = run_sbatch("-n2", *args.split(), "--wrap=true")
    sent = adapt_request(version, job)
    assert ({name: getattr(sent, name) for name in fields}, min_version_for(job)) == (fields, version)


def test_stepmgr_is_sent_with_24_11_protocol():
    job = run_sbatch("--stepmgr", "--wrap=true")
    assert job.bitflags & JobFlag.STEPMGR_ENABLED and min_version_for(job) == Version.V24_11


def test_other_container_type_is_rejected():
    with pytest.raises(CommandError, match="does not support --container-type=x"):
        run_sbatch("--container-type=x", "--wrap=true")


@pytest.mark.parametrize("text", ["cpu", "cpu=0", "cpu=2x", "gpu:1", "gres/gpu=x", "mem=2", "license/a=", "junk"])
def test_malformed_tres_per_task_is_rejected(text):
    with pytest.raises(CommandError, match="Invalid --tres-per-task"):
        run_sbatch("-n1", f"--tres-per-task={text}", "--wrap=true")


def test_step_inherits_all_gres_per_task_but_no_licenses():
    job = run_sbatch("-n1", "--tres-per-task=gres/gpu=1,gres/nic=2,license/a", "--wrap=true")
    options = effective_options([], dict(entry.split("=", 1) for entry in job.environment))
    expected = {"gpus_per_task": "1", "tres_per_task": "gres/nic=2", "tres_bind": "gres/nic:per_task:2"}
    assert options.items() >= expected.items()


def squeue_lines(*args):
    """Return squeue's output for four sample jobs, with whitespace collapsed."""
    now_s = int(time.time())
    common = {"work_dir": "/w", "name": "fit", "partition": "p", "array_task_id": NO_VAL}
    running = common | {"job_state": JobState.RUNNING, "batch_host": "n1"}
    jobs = [
        JobInfo(**running, job_id=7, start_time=now_s - 600, std_out="%x-%3j-%r.%N", restart_cnt=1),
        JobInfo(**running | {"array_task_id": 1}, job_id=9, array_job_id=8, start_time=now_s - 30),
        JobInfo(**common, job_id=8, array_job_id=8, array_task_str="0xc"),
        JobInfo(**common, job_id=10, std_out="/o/%j.%N"),
    ]
    lines = render(
        *squeue.build_job_table(squeue.parse_request(["-SA", *args]), jobs, FormatContext(now_s)), header=False
    )
    return [" ".join(line.split()) for line in lines]


@pytest.mark.parametrize(
    ("args", "lines"),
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
def test_squeue_supports_newer_filters_and_pattern_expansion(args, lines):
    assert squeue_lines(*args.split()) == lines


def test_squeue_notme_shows_jobs_and_steps_of_other_users():
    users = (os.getuid(), os.getuid() + 1)
    jobs = [JobInfo(job_id=7 + index, user_id=user, array_task_id=NO_VAL) for index, user in enumerate(users)]
    steps = [StepInfo(user_id=user) for user in users]
    assert [
        job.job_id for job in squeue.build_job_table(squeue.parse_request(["--notme"]), jobs, FormatContext(0))[1]
    ] == [8]
    assert (
        list(squeue.build_step_table(squeue.parse_request(["-s", "--notme"]), steps, FormatContext(0))[1]) == steps[1:]
    )


@pytest.mark.parametrize(
    ("fields", "expected"),
    [({"shared": JobShared.NONE, "exc_nodes": "n3"}, "NODE No 2 n3"), ({"shared": JobShared.USER}, "USER No 2"),
     ({"shared": JobShared.OK, "cronspec": "@daily"}, "NO Yes 2"), ({"shared": NO_VAL16}, "NO No 2")],
)  # fmt: skip
def test_squeue_has_the_newer_columns(fields, expected):
    job = JobInfo(job_id=7, array_task_id=NO_VAL, cpus_per_task=2, **fields)
    request = squeue.parse_request(["-O", "Exclusive,CronJob,CPUsPerTask,ExcNodes"])
    assert [
        line.split() for line in render(*squeue.build_job_table(request, [job], FormatContext(0)), header=False)
    ] == [expected.split()]


@pytest.mark.parametrize(
    ("states", "nodes"),
    [("~idle", "c"), ("idle+drain", "b"), ("idle+~drain", "a,d"), ("~idle,drain", "b,c"), ("~idle&~down", ""),
     ("reboot_issued", "d"), ("reboot_requested", "c"), ("maintenance", ""), ("inval", "b")],
)  # fmt: skip
def test_sinfo_supports_newer_state_filters(states, nodes):
    flags = NodeStateFlag
    node_states = {
        "a": NodeState.IDLE, "b": NodeState.IDLE | flags.DRAIN | flags.INVALID_REG,
        "c": NodeState.DOWN | flags.REBOOT_REQUESTED, "d": NodeState.IDLE | flags.REBOOT_ISSUED,
    }  # fmt: skip
    request = sinfo.parse_request(["-t", states])
    assert ",".join(name for name, state in node_states.items() if request.matches(NodeInfo(node_state=state))) == nodes


def test_sinfo_rejects_negation_without_state():
    with pytest.raises(CommandError, match="Bad state string"):
        sinfo.parse_request(["-t", "~"])


def test_squeue_filters_steps_by_run_time():
    steps = [StepInfo(run_time=item) for item in (30, 90, 600)]
    request = squeue.parse_request(["-s", "--running-over=1", "--running-under=5"])
    assert [item.run_time for item in squeue.build_step_table(request, steps, FormatContext(0))[1]] == [90]


@pytest.mark.parametrize(("nodes", "file"), [("n[2-3]", "/w/fit-7.n2"), ("None assigned", "/w/fit-7.%N")])
def test_sacct_expands_output_file_patterns(nodes, file):
    job = DbJob(jobid=7, jobname="fit", work_dir="/w", nodes=nodes, std_out="%x-%j.%N")
    sacct._expand_file_patterns([job])
    assert (job.std_out, job.std_err) == (file, None)


def test_sacct_shows_no_exit_code_for_step_without_reported_end():
    (column,) = (item for item in COLUMNS if item.title == "ExitCode")
    steps = (None, DbStep(exitcode=NO_VAL), DbStep(exitcode=9))
    assert [column.value(SacctRow(DbJob(exitcode=NO_VAL), item, None)) for item in steps] == ["0:0", "", "0:9"]


@pytest.mark.parametrize(
    ("line", "fields", "version"),
    [
        ("update job=7 extra=x", {"extra": "x"}, Version.V23_11),
        ("update job=7 mcslabel=lab", {"mcs_label": "lab"}, Version.V24_11),
        ("update job=7 gres=gres/gpu:a:2,shard", {"tres_per_node": "gres:gpu:a:2,gres:shard"}, Version.V22_05),
        ("update job=7 TresPerNode=gres/gpu:2", {"tres_per_node": "gres:gpu:2"}, Version.V22_05),
        ("update job=7 TresPerJob=gres/gpu:2", {"tres_per_job": "gres:gpu:2"}, Version.V22_05),
        ("update job=7 TresPerTask=license/a=2", {"tres_per_task": "license/a:2"}, Version.V23_11),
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
def test_scontrol_update_uses_oldest_protocol_that_has_the_field(line, fields, version):
    sent = sent_by_scontrol(line)
    assert ({name: getattr(sent, name) for name in fields}, min_version_for(sent)) == (fields, version)


def test_per_node_core_counts_are_not_summed():
    request = parse_reservation([Pair("nodes", "n[1-2]"), Pair("corecnt", "1,3")])
    assert adapt_request(Version.V22_05, request).core_cnts == [1, 3]
    with pytest.raises(RpcError):
        adapt_request(Version.V24_11, request)


def test_gres_option_accepts_gres_slash_prefix():
    assert run_sbatch("--gres=gres/gpu:2", "--wrap=true").tres_per_node == "gres:gpu:2"


@pytest.mark.parametrize("line", ["setdebugflags -gres +steps", "-v setdebugf +steps -Gres -Q"])
def test_removed_debug_flag_is_not_parsed_as_option(line):
    sent = sent_by_scontrol(line)
    assert (sent.debug_flags_plus, sent.debug_flags_minus) == (DEBUG_FLAGS["Steps"], DEBUG_FLAGS["Gres"])


def test_reset_accrue_time_needs_no_value():
    flags = sent_by_scontrol("update job=7 ResetAccrueTime").bitflags
    assert flags == sent_by_scontrol("update job=7 nice=1").bitflags | JobFlag.RESET_ACCRUE_TIME


@pytest.mark.parametrize(
    ("newer", "older"),
    [("up n[1-2]", "nodename=n[1-2] state=power_up"), ("DOWN ALL", "nodename=ALL state=power_down"),
     ("down asap n1 Reason=hot", "nodename=n1 state=power_down_asap reason=hot"),
     ("down force n1", "nodename=n1 state=power_down_force")],
)  # fmt: skip
def test_scontrol_power_is_equivalent_to_node_update(newer, older):
    assert sent_by_scontrol(f"power {newer}") == sent_by_scontrol(f"update {older}")


@pytest.mark.parametrize(
    "args", ["", "up", "down force", "up asap n1", "up n1 reason=x", "down n1 n2", "down n1 action=a"]
)
def test_malformed_scontrol_power_is_rejected(args):
    with pytest.raises(CommandError, match="expected `power up NODES`"):
        sent_by_scontrol(f"power {args}")
