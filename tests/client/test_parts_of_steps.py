"""`A : B` at FLURM's own srun and salloc, up to what is sent. The values are those of Slurm's srun 22.05."""

import os

import pytest

from flurm.client.errors import CommandError
from flurm.client.sbatch.command import with_sizes_of_parts
from flurm.client.sbatch.request import Script, describe
from flurm.client.srun import files, mpi, parts, step, whole
from flurm.client.steps import groups
from flurm.client.steps.asking import described, number
from flurm.client.steps.names import step_id
from flurm.client.steps.voice import Voice
from flurm.core.jobs import step_tasks
from flurm.core.records.steps import StepSpec
from flurm.node.launch_tasks import launch_tasks
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.stdio import ALL_TASKS

VOICE = Voice("srun", is_quiet=True)
PLAIN = [wire.Allocation(job_id=7, node_list="n[1-3]", node_cnt=3)]
OF_TWO = [
    wire.Allocation(job_id=7, node_list="n1", node_cnt=1),
    wire.Allocation(job_id=8, node_list="n[2-3]", node_cnt=2),
]


@pytest.fixture(autouse=True)
def _outside_of_jobs(monkeypatch):
    for name in [each for each in os.environ if each.startswith(("SLURM_", "SRUN_"))]:
        monkeypatch.delenv(name)


def parts_of(line, got=None):
    written = parts.agreed(parts.read(line.split()), VOICE)
    return parts.within(written, got, 7, VOICE, packs=False) if got else parts.alone(written, VOICE)


def layout(nodes, *tids):
    return wire.StepLayout(node_list=nodes, node_cnt=len(tids), task_cnt=sum(map(len, tids)), tids=list(tids))


@pytest.mark.parametrize(
    ("line", "got", "placed"),
    [
        ("a -x : b", None, [(0, "a -x"), (1, "b")]),
        ("-n1 : -n2 b", None, [(0, "b"), (1, "b")]),
        ("a", OF_TWO, [(0, "a")]),
        ("--het-group=1 a", OF_TWO, [(1, "a")]),
        ("--het-group=0-1 a", OF_TWO, [(0, "a"), (1, "a")]),
        ("--het-group=1 a : --het-group=0 b", OF_TWO, [(0, "b"), (1, "a")]),
        ("-N1 a : -N2 b", PLAIN, [(0, "a"), (0, "b")]),
    ],
)
def test_each_command_finds_its_part_of_the_job(line, got, placed):
    assert [(each.group, " ".join(each.command)) for each in parts_of(line, got)] == placed


@pytest.mark.parametrize(
    ("line", "got", "said"),
    [
        ("a : -n1", None, "No command given"),
        ("--het-group=0 a", None, "within a heterogeneous job"),
        ("--het-group=0 a", PLAIN, "within a heterogeneous job"),
        ("--het-group=x a", OF_TWO, "Invalid --het-group"),
        ("--het-group=0-999999999 a", OF_TWO, "no component 999999999"),
        ("a : b", [OF_TWO[0], wire.Allocation(job_id=8)], "Component 1 of the heterogeneous job has ended"),
        ("a : b : c", OF_TWO, "no component 2"),
        ("--het-group=1 a : b", OF_TWO, "specified twice"),
        ("a : b", PLAIN, "6 separate nodes, but the job has 3"),
        ("--pty a : b", None, "--pty is not supported"),
        ("a : --multi-prog b", None, "--multi-prog is not supported"),
        ("--mpi=pmi2 a : --mpi=none b", None, "--mpi must be the same"),
    ],
)
def test_what_cannot_be_is_refused(line, got, said):
    with pytest.raises(CommandError, match=said):
        parts_of(line, got)


def test_files_and_manners_are_handed_on_and_sizes_are_not():
    first, _, last = parts_of("-n2 -c2 -p long -l -o out --mem=9 -D /tmp a : -o own -t5 b : -K --mem-per-cpu=1 c")
    kept = {"label": None, "output": "own", "chdir": "/tmp", "time": "5"}
    assert last.options == kept | {"kill_on_bad_exit": None, "mem_per_cpu": "1"}
    assert "kill_on_bad_exit" in first.options and "time" not in first.options


def test_a_part_goes_by_its_own_variables_and_not_by_those_of_the_first(monkeypatch):
    told = groups.of_groups([{"SLURM_JOB_ID": "7", "SLURM_NTASKS": "4"}, {"SLURM_MEM_PER_NODE": "50"}])
    assert told.items() >= {"SLURM_HET_SIZE": "2", "SLURM_JOB_ID": "7", "SLURM_NTASKS_HET_GROUP_0": "4"}.items()
    for name, value in (told | {"SLURM_NTASKS": "4"}).items():
        monkeypatch.setenv(name, value)
    assert [each.options for each in parts_of("a : b", OF_TWO)] == [
        {"jobid": "7", "nodes": "1", "ntasks": "4"},
        {"jobid": "7", "nodes": "2", "mem": "50"},
    ]


def test_parts_are_told_of_by_their_old_names_too_and_each_name_has_one_number():
    inherited = {"SLURM_JOB_ID_PACK_GROUP_5": "3"}
    told = groups.of_groups([{"SLURM_JOB_ID": "7"} | inherited, {"SLURM_JOB_ID": "8"}])
    old = {name: value for name, value in told.items() if "PACK" in name}
    assert old == {"SLURM_PACK_SIZE": "2", "SLURM_JOB_ID_PACK_GROUP_0": "7", "SLURM_JOB_ID_PACK_GROUP_1": "8"}


def test_a_heterogeneous_job_that_submits_itself_again_gathers_no_variables():
    first = with_sizes_of_parts([["HOME=/", "SLURM_NTASKS=1"], ["HOME=/", "SLURM_NTASKS=2"]])
    assert with_sizes_of_parts([[*first, "SLURM_NTASKS=1"], [*first, "SLURM_NTASKS=2"]]) == first


def test_tasks_inherit_nothing_that_is_told_of_another_part():
    here = {"SLURM_MEM_PER_CPU": "5", "SLURM_MEM_PER_CPU_HET_GROUP_0": "5", "HOME": "/"}
    told = groups.for_tasks(here | {"HOME": "/own"}, here, groups.seen_by(1, here))
    assert told == {"SLURM_MEM_PER_CPU_HET_GROUP_0": "5", "HOME": "/own"}


@pytest.mark.parametrize(
    ("own", "task", "told", "fed"),
    [(range(2), ALL_TASKS, os.devnull, []), (range(2, 5), 1, None, [0, 1, 2]), (range(5), 3, "3", [3])],
)
def test_a_task_that_is_named_for_a_stream_is_counted_through(own, task, told, fed):
    share = files.Share(own, 5)
    source, out, _ = files.streams_of({"input": "3", "output": "3"}, None, share, False, VOICE)
    assert out == ((1, task), told)
    assert [(end.task, end.handle == 0) for end in files.inputs_of(source, share)] == [(n, n == task) for n in fed]


@pytest.mark.parametrize(("second", "part", "excluded"), [(7, 1, "n1"), (8, NO_VAL, None)])
def test_a_further_part_has_the_number_of_the_first_and_in_one_job_other_nodes(second, part, excluded):
    asked = [wire.StepCreateRequest(step_id=step_id(job)) for job in (7, second)]
    joined = step.join(asked, [wire.StepCreateResponse(job_step_id=3, step_layout=layout("n1", [0]))])
    assert (joined.step_id, joined.exc_nodes) == (step_id(second, 3, part), excluded)


def test_tasks_and_nodes_are_counted_through():
    layouts = [layout("n3", [0, 1]), layout("n[1-2]", [0, 2], [1])]
    requests = [launch_tasks(step_id(7, 0), each) for each in layouts]
    whole.tell_places(requests, whole.layout_of(layouts), 7)
    assert [(each.het_job_task_offset, each.het_job_node_offset) for each in requests] == [(0, 0), (2, 1)]
    assert (requests[1].het_job_node_list, requests[1].het_job_tids) == ("n[3,1-2]", [[0, 1], [2, 4], [3]])


def test_mpi_is_refused_where_two_parts_share_a_node():
    with pytest.raises(CommandError, match="different nodes"):
        mpi.check("pmi2", whole.layout_of([layout("n1", [0]), layout("n1", [0])]), VOICE)


@pytest.mark.parametrize(
    ("line", "kept"),
    [
        ("-n1 -w n[1-2]", "n1"),
        ("-n2 -N1 -w n3,n2", "n3"),
        ("-N1-2 -w n1,n1,n2,n3", "n1,n2"),
        ("-N2 -w n1,n2,n1", "n1,n2,n1"),
        ("-N1 -m arbitrary -w n1,n2", "n1,n2"),
    ],
)
def test_of_more_named_nodes_than_it_may_have_a_step_takes_the_first(line, kept):
    assert parts_of(f"{line} a")[0].options["nodelist"] == kept


def test_parts_that_name_their_nodes_leave_the_others_to_each_other(monkeypatch):
    monkeypatch.setenv("SLURM_JOB_NUM_NODES", "2")
    got = [wire.Allocation(job_id=7, node_list="n[1-2]", node_cnt=2)]
    assert [each.options["nodes"] for each in parts_of("-w n1 a : -w n2 b", got)] == ["1", "1"]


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
def test_a_script_that_lowers_the_jobs_count_of_nodes_gets_steps_on_so_many(variable, line, nodes, monkeypatch):
    monkeypatch.setenv(*variable.split("="))
    assert parts_of(f"{line} a", PLAIN)[0].options["nodes"] == nodes


def test_a_hint_is_handed_on_to_the_parts_of_a_new_job_and_not_to_those_of_a_step():
    lines = ("--hint=nomultithread a : b", None), ("--jobid=7 --hint=nomultithread a : b", OF_TWO)
    assert ["hint" in parts_of(*each)[1].options for each in lines] == [True, False]


@pytest.mark.parametrize(("tasks", "tasks_on"), [(4, [2, 2]), (8, [4, 4]), (11, [6, 5])])
@pytest.mark.parametrize("packs", [False, True])
def test_fewer_tasks_than_the_job_has_on_each_node_are_spread_evenly(tasks, tasks_on, packs, monkeypatch):
    monkeypatch.setenv("SLURM_NTASKS_PER_NODE", "6")
    got = wire.Allocation(job_id=7, node_list="n[1-2]", node_cnt=2)
    options = parts_of(f"-n{tasks} a", [got])[0].options
    asked = step.request_for(described(options, "a", [], VOICE), got, options, VOICE)
    spec = StepSpec(num_tasks=tasks, distribution=asked.task_dist, plane_size=asked.plane_size)
    assert step_tasks.counts(tasks, [8, 8], step_tasks.turn_of(spec, packs=packs)) == tasks_on


@pytest.mark.parametrize(
    ("typed", "per_node"),
    [("-G1", None), ("-G0", None), ("--gres=gpu:1", None), ("--gres=nic,gpu:0", None), ("--gres=nic", "a100:4"),
     ("-G2 --gpus-per-node=1", "1"), ("-n1", "a100:4")],
)  # fmt: skip
def test_the_cards_that_a_step_asks_for_count_and_not_those_of_its_jobs_variable(typed, per_node, monkeypatch):
    monkeypatch.setenv("SLURM_GPUS_PER_NODE", "a100:4")
    assert parts_of(f"{typed} a", PLAIN)[0].options.get("gpus_per_node") == per_node


@pytest.mark.parametrize(
    ("typed", "cpus"), [("--exact", "4"), ("--exclusive", "4"), ("--exact -c2", "2"), ("--exact -O", None), ("", None)]
)
def test_a_step_with_just_what_its_tasks_want_has_the_cpus_that_they_are_told(typed, cpus, monkeypatch):
    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "4")
    assert parts_of(f"-n1 {typed} a", PLAIN)[0].options.get("cpus_per_task") == cpus
    assert "cpus_per_task" not in parts_of("--exclusive a")[0].options


def test_tasks_are_not_told_two_numbers_of_cpus_in_a_job_of_a_newer_sbatch():
    here = {"SLURM_JOB_ID": "7", "SLURM_CPUS_PER_TASK": "2", "SLURM_TRES_PER_TASK": "cpu=2,gres/gpu=1"}
    told = describe({"cpus_per_task": "1"}, Script("", "a", []), "srun -c1 a", 0, here).environment
    assert {"SLURM_CPUS_PER_TASK=1", "SLURM_TRES_PER_TASK=cpu=1,gres/gpu=1"} <= {*told}


@pytest.mark.parametrize(
    ("typed", "sent"), [("--gres=", "gres:"), ("", None), ("--gres= --gpus-per-node=1", "gres:gpu:1")]
)
def test_a_step_with_an_empty_list_of_resources_does_not_take_its_jobs(typed, sent):
    options = parts_of(f"{typed} a", PLAIN)[0].options
    assert step.request_for(described(options, "a", [], VOICE), PLAIN[0], options, VOICE).tres_per_node == sent


@pytest.mark.parametrize(
    ("typed", "name", "meant"),
    [
        ("--wait=", "wait", 0),
        ("--relative=", "relative", 0),
        ("--kill-on-bad-exit=", "kill_on_bad_exit", 1),
        ("--immediate=", "immediate", 1),
    ],
)
def test_a_number_left_empty_is_one_only_where_it_may_be_left_out(typed, name, meant):
    assert number(parts_of(f"{typed} a", PLAIN)[0].options, name, VOICE) == meant


def test_an_empty_job_id_is_not_that_of_the_first_job():
    with pytest.raises(CommandError, match='Invalid numeric value "" for --jobid'):
        parts.job_id_of({"jobid": ""}, None, VOICE)


def test_a_place_among_the_nodes_of_no_job_is_refused_before_one_is_made():
    with pytest.raises(CommandError, match="--relative can only be used within a job"):
        parts_of("--relative=1 -N2 a")


@pytest.mark.parametrize("program", ["srun", "salloc"])
@pytest.mark.parametrize("nodes", ["+2", "1k"])
def test_the_warning_of_too_few_tasks_names_the_command_that_was_typed(program, nodes, capsys):
    described({"nodes": nodes, "ntasks": "1"}, "a", [], Voice(program))
    assert capsys.readouterr().err.startswith(f"{program}: Warning: can't run 1 processes")


@pytest.mark.parametrize("cards", ["SLURM_GPUS", "SLURM_GPUS_PER_NODE"])
@pytest.mark.parametrize(("more", "tasks"), [("", 3), ("-N1", 1), ("-n5", 5), ("--ntasks-per-node=2", 6)])
def test_the_cards_of_a_job_do_not_multiply_the_tasks_of_a_step(monkeypatch, cards, more, tasks):
    monkeypatch.setenv(cards, "6")
    (part,) = parts_of(f"--gpus-per-task=1 {more} a", PLAIN)
    job = described(part.options, "a", [], VOICE)
    assert step.request_for(job, PLAIN[0], part.options, VOICE).num_tasks == tasks


@pytest.mark.parametrize("got", [None, PLAIN])
def test_cpus_are_typed_for_tasks_or_for_cards(got):
    with pytest.raises(CommandError, match="are mutually exclusive"):
        parts_of("-G1 -c2 --cpus-per-gpu=1 a", got)


@pytest.mark.parametrize(("line", "cpus", "tasks"), [("--exact", 4, "2"), ("--exact", 8, "4"), ("", 4, "4")])
def test_a_step_on_fewer_nodes_has_their_tasks_where_all_of_the_jobs_cannot_fit(monkeypatch, line, cpus, tasks):
    for name, value in {"NTASKS": "4", "NTASKS_PER_NODE": "2", "CPUS_PER_TASK": "2"}.items():
        monkeypatch.setenv(f"SLURM_{name}", value)
    got = wire.Allocation(job_id=7, node_list="n[1-2]", node_cnt=2, cpus_per_node=[cpus], cpu_count_reps=[2])
    assert parts_of(f"-N1 {line} a", [got])[0].options["ntasks"] == tasks
