"""Heterogeneous steps (`A : B`) in FLURM's srun and salloc, up to the requests that they send.

The expected values are those of Slurm's srun 22.05.
"""

import os

import pytest

from flurm.client.errors import CommandError
from flurm.client.sbatch.command import merge_component_environments
from flurm.client.sbatch.request import Script, build_job_description
from flurm.client.srun import het_components, het_layout, mpi, redirection, step
from flurm.client.steps import het_environment
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.job_options import build_interactive_job, int_option
from flurm.client.steps.step_ids import make_step_id
from flurm.core.records.steps import StepSpec
from flurm.core.steps import distribution
from flurm.slurm.launch.launch_tasks import build_launch_tasks
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.stdio import ALL_TASKS

REPORTER = CommandLog("srun", is_quiet=True)
PLAIN_JOB = [wire.Allocation(job_id=7, node_list="n[1-3]", node_cnt=3)]
HET_JOB = [
    wire.Allocation(job_id=7, node_list="n1", node_cnt=1),
    wire.Allocation(job_id=8, node_list="n[2-3]", node_cnt=2),
]


@pytest.fixture(autouse=True)
def _clear_slurm_environment(monkeypatch):
    for name in [key for key in os.environ if key.startswith(("SLURM_", "SRUN_"))]:
        monkeypatch.delenv(name)


def parse_components(line, allocations=None):
    """Parse an srun command line into step components, within `allocations` if given."""
    parsed = het_components.propagate_step_options(het_components.parse_segments(line.split()), REPORTER)
    return (
        het_components.for_existing_job(parsed, allocations, 7, REPORTER, pack_nodes=False)
        if allocations
        else het_components.for_new_job(parsed, REPORTER)
    )


def make_layout(nodes, *tids):
    return wire.StepLayout(node_list=nodes, node_cnt=len(tids), task_cnt=sum(map(len, tids)), tids=list(tids))


@pytest.mark.parametrize(
    ("line", "allocations", "expected"),
    [
        ("a -x : b", None, [(0, "a -x"), (1, "b")]),
        ("-n1 : -n2 b", None, [(0, "b"), (1, "b")]),
        ("a", HET_JOB, [(0, "a")]),
        ("--het-group=1 a", HET_JOB, [(1, "a")]),
        ("--het-group=0-1 a", HET_JOB, [(0, "a"), (1, "a")]),
        ("--het-group=1 a : --het-group=0 b", HET_JOB, [(0, "b"), (1, "a")]),
        ("-N1 a : -N2 b", PLAIN_JOB, [(0, "a"), (0, "b")]),
    ],
)
def test_each_command_is_assigned_to_its_component(line, allocations, expected):
    assert [
        (component.group, " ".join(component.command)) for component in parse_components(line, allocations)
    ] == expected


@pytest.mark.parametrize(
    ("line", "allocations", "message"),
    [
        ("a : -n1", None, "No command given"),
        ("--het-group=0 a", None, "within a heterogeneous job"),
        ("--het-group=0 a", PLAIN_JOB, "within a heterogeneous job"),
        ("--het-group=x a", HET_JOB, "Invalid --het-group"),
        ("--het-group=0-999999999 a", HET_JOB, "no component 999999999"),
        ("a : b", [HET_JOB[0], wire.Allocation(job_id=8)], "Component 1 of the heterogeneous job has ended"),
        ("a : b : c", HET_JOB, "no component 2"),
        ("--het-group=1 a : b", HET_JOB, "specified twice"),
        ("a : b", PLAIN_JOB, "6 separate nodes, but the job has 3"),
        ("--pty a : b", None, "--pty is not supported"),
        ("a : --multi-prog b", None, "--multi-prog is not supported"),
        ("--mpi=pmi2 a : --mpi=none b", None, "--mpi must be the same"),
    ],
)
def test_invalid_het_step_is_rejected(line, allocations, message):
    with pytest.raises(CommandError, match=message):
        parse_components(line, allocations)


def test_io_and_behaviour_options_propagate_but_sizes_do_not():
    first, _, last = parse_components(
        "-n2 -c2 -p long -l -o out --mem=9 -D /tmp a : -o own -t5 b : -K --mem-per-cpu=1 c"
    )
    expected = {"label": None, "output": "own", "chdir": "/tmp", "time": "5"}
    assert last.options == expected | {"kill_on_bad_exit": None, "mem_per_cpu": "1"}
    assert "kill_on_bad_exit" in first.options and "time" not in first.options


def test_component_uses_its_own_het_group_variables(monkeypatch):
    env = het_environment.merge_components([{"SLURM_JOB_ID": "7", "SLURM_NTASKS": "4"}, {"SLURM_MEM_PER_NODE": "50"}])
    assert env.items() >= {"SLURM_HET_SIZE": "2", "SLURM_JOB_ID": "7", "SLURM_NTASKS_HET_GROUP_0": "4"}.items()
    for name, value in (env | {"SLURM_NTASKS": "4"}).items():
        monkeypatch.setenv(name, value)
    assert [component.options for component in parse_components("a : b", HET_JOB)] == [
        {"jobid": "7", "nodes": "1", "ntasks": "4"},
        {"jobid": "7", "nodes": "2", "mem": "50"},
    ]


def test_legacy_pack_variables_are_set_with_single_suffix():
    inherited = {"SLURM_JOB_ID_PACK_GROUP_5": "3"}
    env = het_environment.merge_components([{"SLURM_JOB_ID": "7"} | inherited, {"SLURM_JOB_ID": "8"}])
    old = {name: value for name, value in env.items() if "PACK" in name}
    assert old == {"SLURM_PACK_SIZE": "2", "SLURM_JOB_ID_PACK_GROUP_0": "7", "SLURM_JOB_ID_PACK_GROUP_1": "8"}


def test_resubmitted_hetjob_does_not_accumulate_variables():
    first = merge_component_environments([["HOME=/", "SLURM_NTASKS=1"], ["HOME=/", "SLURM_NTASKS=2"]])
    assert merge_component_environments([[*first, "SLURM_NTASKS=1"], [*first, "SLURM_NTASKS=2"]]) == first


def test_tasks_do_not_inherit_variables_of_other_components():
    parent_env = {"SLURM_MEM_PER_CPU": "5", "SLURM_MEM_PER_CPU_HET_GROUP_0": "5", "HOME": "/"}
    env = het_environment.task_env(
        parent_env | {"HOME": "/own"}, parent_env, het_environment.component_view(1, parent_env)
    )
    assert env == {"SLURM_MEM_PER_CPU_HET_GROUP_0": "5", "HOME": "/own"}


@pytest.mark.parametrize(
    ("task_ids", "task", "pattern", "input_tasks"),
    [(range(2), ALL_TASKS, os.devnull, []), (range(2, 5), 1, None, [0, 1, 2]), (range(5), 3, "3", [3])],
)
def test_task_id_in_io_option_is_global_across_components(task_ids, task, pattern, input_tasks):
    share = redirection.TaskRange(task_ids, 5)
    source, out, _ = redirection.open_redirections({"input": "3", "output": "3"}, None, share, False, REPORTER)
    assert out == ((1, task), pattern)
    assert [(end.task, end.fd == 0) for end in redirection.stdin_sources(source, share)] == [
        (n, n == task) for n in input_tasks
    ]


@pytest.mark.parametrize(("second", "component", "excluded"), [(7, 1, "n1"), (8, NO_VAL, None)])
def test_later_component_shares_step_id_and_avoids_used_nodes(second, component, excluded):
    requests = [wire.StepCreateRequest(step_id=make_step_id(job)) for job in (7, second)]
    joined = step.next_component_request(
        requests, [wire.StepCreateResponse(job_step_id=3, step_layout=make_layout("n1", [0]))]
    )
    assert (joined.step_id, joined.exc_nodes) == (make_step_id(second, 3, component), excluded)


def test_task_and_node_offsets_span_components():
    layouts = [make_layout("n3", [0, 1]), make_layout("n[1-2]", [0, 2], [1])]
    requests = [build_launch_tasks(make_step_id(7, 0), item) for item in layouts]
    het_layout.set_het_offsets(requests, het_layout.merge_layouts(layouts), 7)
    assert [(item.het_job_task_offset, item.het_job_node_offset) for item in requests] == [(0, 0), (2, 1)]
    assert (requests[1].het_job_node_list, requests[1].het_job_tids) == ("n[3,1-2]", [[0, 1], [2, 4], [3]])


def test_mpi_is_rejected_if_components_share_a_node():
    with pytest.raises(CommandError, match="different nodes"):
        mpi.check_layout("pmi2", het_layout.merge_layouts([make_layout("n1", [0]), make_layout("n1", [0])]), REPORTER)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("-n1 -w n[1-2]", "n1"),
        ("-n2 -N1 -w n3,n2", "n3"),
        ("-N1-2 -w n1,n1,n2,n3", "n1,n2"),
        ("-N2 -w n1,n2,n1", "n1,n2,n1"),
        ("-N1 -m arbitrary -w n1,n2", "n1,n2"),
    ],
)
def test_step_uses_first_nodes_of_oversized_nodelist(line, expected):
    assert parse_components(f"{line} a")[0].options["nodelist"] == expected


def test_components_with_nodelists_do_not_inherit_job_node_count(monkeypatch):
    monkeypatch.setenv("SLURM_JOB_NUM_NODES", "2")
    allocations = [wire.Allocation(job_id=7, node_list="n[1-2]", node_cnt=2)]
    assert [component.options["nodes"] for component in parse_components("-w n1 a : -w n2 b", allocations)] == [
        "1",
        "1",
    ]


@pytest.mark.parametrize(
    ("variable", "line", "nodes"),
    [
        ("SLURM_JOB_NUM_NODES=1", "", "1"),
        ("SLURM_JOB_NUM_NODES=2", "-n4", "2"),
        ("SLURM_JOB_NUM_NODES=1", "-r1", "1"),
        ("SLURM_JOB_NUM_NODES=1", "-x n1", "1"),
        ("SLURM_JOB_NUM_NODES=1", "-N2", "2"),
        ("SLURM_JOB_NUM_NODES=9", "", "3"),
        ("SLURM_JOB_NUM_NODES=0", "", "3"),
        ("SLURM_NNODES=1", "", "3"),
    ],
)
def test_lowered_slurm_job_num_nodes_limits_step(variable, line, nodes, monkeypatch):
    monkeypatch.setenv(*variable.split("="))
    assert parse_components(f"{line} a", PLAIN_JOB)[0].options["nodes"] == nodes


def test_hint_propagates_across_components_of_new_job_but_not_of_step():
    lines = ("--hint=nomultithread a : b", None), ("--jobid=7 --hint=nomultithread a : b", HET_JOB)
    assert ["hint" in parse_components(*case)[1].options for case in lines] == [True, False]


@pytest.mark.parametrize(("tasks", "tasks_per_node"), [(4, [2, 2]), (8, [4, 4]), (11, [6, 5])])
@pytest.mark.parametrize("packs", [False, True])
def test_fewer_tasks_than_job_are_spread_evenly(tasks, tasks_per_node, packs, monkeypatch):
    monkeypatch.setenv("SLURM_NTASKS_PER_NODE", "6")
    allocation = wire.Allocation(job_id=7, node_list="n[1-2]", node_cnt=2)
    options = parse_components(f"-n{tasks} a", [allocation])[0].options
    request = step.build_request(build_interactive_job(options, "a", [], REPORTER), allocation, options, REPORTER)
    spec = StepSpec(num_tasks=tasks, distribution=request.task_dist, plane_size=request.plane_size)
    assert (
        distribution.distribute_task_counts(tasks, [8, 8], distribution.fill_chunk_size(spec, pack_nodes=packs))
        == tasks_per_node
    )


@pytest.mark.parametrize(
    ("args", "per_node"),
    [("-G1", None), ("-G0", None), ("--gres=gpu:1", None), ("--gres=nic,gpu:0", None), ("--gres=nic", "a100:4"),
     ("-G2 --gpus-per-node=1", "1"), ("-n1", "a100:4")],
)  # fmt: skip
def test_step_gpu_request_overrides_inherited_gpus_per_node(args, per_node, monkeypatch):
    monkeypatch.setenv("SLURM_GPUS_PER_NODE", "a100:4")
    assert parse_components(f"{args} a", PLAIN_JOB)[0].options.get("gpus_per_node") == per_node


@pytest.mark.parametrize(
    ("args", "cpus"), [("--exact", "4"), ("--exclusive", "4"), ("--exact -c2", "2"), ("--exact -O", None), ("", None)]
)
def test_exact_step_inherits_cpus_per_task(args, cpus, monkeypatch):
    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "4")
    assert parse_components(f"-n1 {args} a", PLAIN_JOB)[0].options.get("cpus_per_task") == cpus
    assert "cpus_per_task" not in parse_components("--exclusive a")[0].options


def test_cpus_per_task_updates_inherited_tres_per_task():
    parent_env = {"SLURM_JOB_ID": "7", "SLURM_CPUS_PER_TASK": "2", "SLURM_TRES_PER_TASK": "cpu=2,gres/gpu=1"}
    env = build_job_description({"cpus_per_task": "1"}, Script("", "a", []), "srun -c1 a", 0, parent_env).environment
    assert {"SLURM_CPUS_PER_TASK=1", "SLURM_TRES_PER_TASK=cpu=1,gres/gpu=1"} <= {*env}


@pytest.mark.parametrize(
    ("args", "sent"), [("--gres=", "gres:"), ("", None), ("--gres= --gpus-per-node=1", "gres:gpu:1")]
)
def test_step_with_empty_gres_does_not_inherit_job_gres(args, sent):
    options = parse_components(f"{args} a", PLAIN_JOB)[0].options
    assert (
        step.build_request(
            build_interactive_job(options, "a", [], REPORTER), PLAIN_JOB[0], options, REPORTER
        ).tres_per_node
        == sent
    )


@pytest.mark.parametrize(
    ("args", "name", "expected"),
    [
        ("--wait=", "wait", 0),
        ("--relative=", "relative", 0),
        ("--kill-on-bad-exit=", "kill_on_bad_exit", 1),
        ("--immediate=", "immediate", 1),
    ],
)
def test_empty_number_means_one_only_for_optional_arguments(args, name, expected):
    assert int_option(parse_components(f"{args} a", PLAIN_JOB)[0].options, name, REPORTER) == expected


def test_empty_jobid_is_rejected():
    with pytest.raises(CommandError, match='Invalid numeric value "" for --jobid'):
        het_components.resolve_jobid_option({"jobid": ""}, None, REPORTER)


def test_relative_is_rejected_outside_job():
    with pytest.raises(CommandError, match="--relative can only be used within a job"):
        parse_components("--relative=1 -N2 a")


@pytest.mark.parametrize("program", ["srun", "salloc"])
@pytest.mark.parametrize("nodes", ["+2", "1k"])
def test_too_few_tasks_warning_names_invoked_command(program, nodes, capsys):
    build_interactive_job({"nodes": nodes, "ntasks": "1"}, "a", [], CommandLog(program))
    assert capsys.readouterr().err.startswith(f"{program}: Warning: can't run 1 processes")


@pytest.mark.parametrize("gpu_variable", ["SLURM_GPUS", "SLURM_GPUS_PER_NODE"])
@pytest.mark.parametrize(("args", "tasks"), [("", 3), ("-N1", 1), ("-n5", 5), ("--ntasks-per-node=2", 6)])
def test_job_gpus_do_not_increase_step_task_count(monkeypatch, gpu_variable, args, tasks):
    monkeypatch.setenv(gpu_variable, "6")
    (component,) = parse_components(f"--gpus-per-task=1 {args} a", PLAIN_JOB)
    job = build_interactive_job(component.options, "a", [], REPORTER)
    assert step.build_request(job, PLAIN_JOB[0], component.options, REPORTER).num_tasks == tasks


@pytest.mark.parametrize("allocations", [None, PLAIN_JOB])
def test_cpus_per_task_and_cpus_per_gpu_are_mutually_exclusive(allocations):
    with pytest.raises(CommandError, match="are mutually exclusive"):
        parse_components("-G1 -c2 --cpus-per-gpu=1 a", allocations)


@pytest.mark.parametrize(("line", "cpus", "tasks"), [("--exact", 4, "2"), ("--exact", 8, "4"), ("", 4, "4")])
def test_step_on_fewer_nodes_reduces_inherited_ntasks_if_they_do_not_fit(monkeypatch, line, cpus, tasks):
    for name, value in {"NTASKS": "4", "NTASKS_PER_NODE": "2", "CPUS_PER_TASK": "2"}.items():
        monkeypatch.setenv(f"SLURM_{name}", value)
    allocation = wire.Allocation(job_id=7, node_list="n[1-2]", node_cnt=2, cpus_per_node=[cpus], cpu_count_reps=[2])
    assert parse_components(f"-N1 {line} a", [allocation])[0].options["ntasks"] == tasks
