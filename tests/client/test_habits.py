"""What scripts that were written for Slurm's sbatch and srun count on."""

import io
import subprocess
import sys

import pytest

from flurm.cli import install_links
from flurm.client.errors import CommandError, Refused
from flurm.client.jobs import node_count
from flurm.client.sacct.fields import job_name
from flurm.client.sbatch import command as sbatch
from flurm.client.sbatch.environment import for_another_job
from flurm.client.scontrol import command as scontrol
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue import command as squeue
from flurm.client.srun import command as srun
from flurm.client.srun import launch, parts, step
from flurm.client.srun.watch import Manners, Tasks, Watch
from flurm.client.steps.asking import described
from flurm.client.steps.voice import Voice
from flurm.node.filenames import expand, names_in
from protocol import messages as wire
from protocol.constants import NO_VAL16, ShowFlag, StepFlag
from protocol.errno import Errno
from tests.client.test_sbatch import Submissions
from tests.client.test_scancel_choice import Listing
from tests.thorough import thorough_only


def submitted(*words):
    controller = Submissions()
    assert sbatch.run(["-Q", *words], lambda: controller) == 0
    return controller.kept[0]


def test_a_comma_in_quotes_is_part_of_an_exported_value():
    assert {"A='1,2'", 'B="3,4"', "C=5"} < {*submitted("--export=A='1,2',B=\"3,4\",C=5", "--wrap=true").environment}


@pytest.mark.parametrize(("export", "logs_in"), [("NONE", True), ("NIL", False)])
def test_nil_exports_nothing_and_reads_no_profile(export, logs_in):
    assert ("SLURM_GET_USER_ENV=1" in submitted(f"--export={export}", "--wrap=true").environment) == logs_in


def test_none_is_nowhere_in_capitals_too():
    assert submitted("-e", "NONE", "--wrap=true").std_err == "/dev/null"


def test_a_script_is_looked_for_in_path(tmp_path, monkeypatch):
    (tmp_path / "far-away").write_text("#!/bin/sh\n")
    monkeypatch.setenv("PATH", f"/no/such/folder:{tmp_path}")
    assert submitted("far-away", "x").argv == [f"{tmp_path}/far-away", "x"]


@pytest.mark.parametrize(
    ("number", "status"), [(Errno.ESLURM_INVALID_PARTITION_NAME, 63), (Errno.ESLURM_NODES_BUSY, 64)]
)
def test_variables_choose_the_exit_status_of_a_refusal(monkeypatch, number, status):
    monkeypatch.setenv("SLURM_EXIT_ERROR", "63")
    monkeypatch.setenv("SLURM_EXIT_IMMEDIATE", "64")
    with pytest.raises(CommandError) as raised:
        sbatch.run(["--wrap=true"], lambda: Submissions(Refused(number)))
    assert raised.value.status == status


def test_srun_joins_a_task_of_an_array_by_the_name_that_squeue_shows():
    assert parts.job_id_of({"jobid": "7_1"}, Listing(), Voice("srun")) == 8
    with pytest.raises(CommandError, match="7_2 is not running"):
        parts.job_id_of({"jobid": "7_2"}, Listing(), Voice("srun"))


def test_the_number_of_a_step_is_padded_in_file_names():
    assert expand("%3s", names_in(7, 2, "ann", {}), "") == "002"


def test_a_folder_that_was_removed_under_the_shell_is_named_as_the_cause(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tmp_path.rmdir()
    with pytest.raises(CommandError, match="getcwd failed"):
        submitted("--wrap=true")


@pytest.mark.parametrize(("typed", "is_told"), [((), True), (("--mem=1G",), False)])
def test_a_script_that_asks_for_memory_in_two_ways_is_told_which_counts(tmp_path, capfd, typed, is_told):
    (script := tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH --mem-per-cpu=2G --mem=1G\n")
    assert submitted(*typed, str(script)).pn_min_memory == 1024
    assert ("using only --mem\n" in capfd.readouterr().err) is is_told


def test_signal_0_warns_nobody_and_is_refused():
    with pytest.raises(CommandError, match="Invalid --signal"):
        submitted("--signal=0@5", "--wrap=true")


def step_of(inherited=(), packs=False, **typed):
    got = wire.Allocation(job_id=7, node_list="n[1-3]", node_cnt=3, cpus_per_node=[16, 8], cpu_count_reps=[2, 1])
    voice = Voice("srun")
    options = step.within(got, {"jobid": "7", **dict(inherited), **typed}, typed, voice, packs=packs)
    return step.request_for(described(options, "step", [], voice), got, options, voice)


@pytest.mark.parametrize(("nodes", "more", "has"), [("1-2", {}, 2), ("2-9", {}, 3), ("1-3", {"exclude": "n1"}, 2)])
def test_a_step_with_a_range_of_nodes_and_no_count_of_tasks_has_as_many_as_it_may(nodes, more, has):
    asked = step_of(nodes=nodes, **more)
    assert (asked.min_nodes, asked.num_tasks) == (has, has)


@pytest.mark.parametrize(
    ("typed", "is_whole"),
    [
        ({"gpus": "1"}, False), ({"gres": "gpu:a100:1"}, False), ({"gpus_per_task": "1", "ntasks": "1"}, False),
        ({"gpus": "1", "whole": None}, True), ({"gpus": "1", "gres": "none"}, True), ({}, True),
    ],
)  # fmt: skip
def test_a_step_with_cpus_for_each_of_its_cards_leaves_the_others_to_further_steps(typed, is_whole):
    assert bool(step_of({"cpus_per_gpu": "2"}, **typed).flags & StepFlag.WHOLE) is is_whole


def test_a_part_of_a_step_leaves_the_rest_of_its_range_to_the_other_parts():
    got, typed = wire.Allocation(job_id=7, node_list="n[1-3]", node_cnt=3), {"nodes": "1-3"}
    assert step.within(got, typed, typed, Voice("srun"), is_part=True)["nodes"] == "1-3"


def test_nodes_and_tasks_for_each_count_for_more_than_the_tasks_of_the_job():
    assert step_of({"ntasks": "8"}, nodes="2", ntasks_per_node="1").num_tasks == 2
    assert step_of({"ntasks": "8", "nodes": "2"}, ntasks_per_node="1").num_tasks == 8
    assert step_of(ntasks="8", nodes="2", ntasks_per_node="1").num_tasks == 8


def test_a_step_with_gres_none_does_not_take_the_cards_of_its_job():
    assert (step_of(gres="NONE").tres_per_node, step_of().tres_per_node) == ("none", None)
    asked = step_of({"gpus_per_node": "2", "gpus": "6"}, gres="none")
    assert (asked.tres_per_node, asked.tres_per_step) == ("none", None)


def test_a_step_need_not_name_the_cards_by_which_its_job_has_memory():
    assert step_of({"mem_per_gpu": "500"}).mem_per_tres == "gres:gpu:500"


def test_only_a_number_of_cpus_narrows_a_step_to_what_its_tasks_want():
    assert step_of({"threads_per_core": "1"}).flags & StepFlag.WHOLE
    assert step_of(cpus_per_task="4", overcommit=None).flags & StepFlag.WHOLE
    assert not step_of(cpus_per_task="4").flags & StepFlag.WHOLE


@pytest.mark.parametrize("shape", ["sockets_per_node", "cores_per_socket", "threads_per_core", "extra_node_info"])
def test_the_shape_of_a_node_counts_tasks_for_salloc_and_not_for_srun(shape):
    options = {"nodes": "2", shape: "2"}
    assert described(options, "job", [], Voice("salloc")).num_tasks == 4
    assert described(options, "job", [], Voice("srun")).min_cpus == step_of(**options).num_tasks == 2


def test_a_shape_down_to_its_threads_counts_tasks_for_srun_too():
    assert step_of(nodes="2", extra_node_info="2:1:1").num_tasks == 4


@pytest.mark.parametrize(
    ("typed", "tasks"),
    [({"exclusive": None}, 4), ({"exclusive": "user"}, 1), ({}, 1), ({"mincpus": "+4"}, 4), ({"mincpus": "1"}, 1)],
)
def test_tasks_fill_a_job_of_their_own_only_where_it_asks_for_more_than_one_needs(typed, tasks):
    got = wire.Allocation(job_id=7, node_list="n1", node_cnt=1, cpus_per_node=[4], cpu_count_reps=[1])
    options, voice = {"cpus_per_task": "1", **typed}, Voice("srun")
    assert step.request_for(described(options, "step", [], voice), got, options, voice).num_tasks == tasks


@pytest.mark.parametrize(
    ("typed", "tasks"),
    [({}, 10), ({"nodes": "1"}, 4), ({"nodelist": "n3"}, 2), ({"exclude": "n1"}, 6), ({"ntasks": "3"}, 3)],
)
def test_a_step_that_says_only_how_large_its_tasks_are_fills_its_nodes(typed, tasks):
    asked = step_of(cpus_per_task="4", **typed)
    assert (asked.num_tasks, asked.cpu_count) == (tasks, 4 * tasks)


@pytest.mark.parametrize(("distribution", "least"), [("block,Pack", 1), ("block,NoPack", 3)])
def test_a_packed_step_need_not_have_all_nodes(distribution, least):
    asked = step_of(ntasks="5", distribution=distribution)
    assert (asked.min_nodes, asked.max_nodes) == (least, 3)


@pytest.mark.parametrize(
    ("typed", "least"),
    [
        ({}, 1),
        ({"distribution": "block:block"}, 1),
        ({"distribution": "block,NoPack"}, 3),
        ({"distribution": "cyclic"}, 3),
        ({"nodes": "3"}, 3),
    ],
)
def test_nor_need_one_in_blocks_at_a_site_that_packs(typed, least):
    asked = step_of(packs=True, ntasks="5", **typed)
    assert (asked.min_nodes, asked.max_nodes) == (least, 3)


def test_the_status_of_a_step_tells_failed_tasks_from_those_that_ended_well(capfd):
    layout = wire.StepLayout(node_list="n1", tids=[[0, 1, 2]])
    tasks = Tasks(wire.StepId(job_id=7, step_id=0), layout, set())
    watch = Watch([tasks], None, Voice("srun"), Manners(False, 0, False, "tell"))
    watch._exited(tasks, [1], 5 << 8)
    watch._exited(tasks, [2], 0)
    watch._tell_of_tasks()
    states = [line.partition(" task ")[2] for line in capfd.readouterr().err.splitlines()[1:]]
    assert states == ["0: running", "1: exited abnormally", "2: exited"]


def test_srun_goes_by_the_variables_that_sbatch_and_scripts_set(monkeypatch):
    told = {"SLURM_GPU_BIND": "closest", "SLURM_STEP_GRES": "gpu:1", "SLURM_WORKING_DIR": "/tmp"}
    for name, value in told.items():
        monkeypatch.setenv(name, value)
    assert srun.in_force([]).items() >= {"gpu_bind": "closest", "gres": "gpu:1", "chdir": "/tmp"}.items()


@pytest.mark.parametrize(
    ("each", "bound", "meant"),
    [
        ("cpu=2,gres/gpu=1", "gres/gpu:per_task:1", {"cpus_per_task": "2", "gpus_per_task": "1"}),
        ("gres/gpu:a=2,license/x=1", "gres/gpu:none", {"gpus_per_task": "a:2", "gpu_bind": "none"}),
        ("", "gres/nic:closest+gres/gpu:map_gpu:1,0", {"gpu_bind": "map_gpu:1,0"}),
    ],
)
def test_srun_binds_cards_in_a_job_that_a_newer_sbatch_has_made(each, bound, meant):
    variables = {"SLURM_TRES_PER_TASK": each, "SLURM_TRES_BIND": bound}
    assert srun.in_force([], variables) == meant
    assert srun.in_force([("gpus_per_task", "3")], variables)["gpus_per_task"] == "3"
    assert not for_another_job(variables | {"SLURM_JOB_ID": "7"}).keys() & variables.keys()


@pytest.mark.parametrize("none", ["0", "a100:0"])
def test_no_cards_for_each_task_leave_a_step_those_of_its_job(none):
    assert srun.in_force([("gpus_per_task", none)], {}) == srun.in_force([], {"SLURM_GPUS_PER_TASK": none}) == {}
    assert srun.in_force([("gpus_per_task", none)], {"SLURM_GPUS_PER_TASK": "1"}) == {"gpus_per_task": "1"}


@pytest.mark.parametrize(("each", "bound"), [("0", None), ("a100", "gpu:per_task:1"), ("a:2,b:1", "gpu:per_task:3")])
def test_a_task_is_shown_as_many_cards_as_are_asked_for_each(each, bound):
    assert launch._implied_binding({"gpus_per_task": each}) == bound


def test_cpus_for_a_task_take_the_place_of_the_jobs_for_a_card():
    variables = {"SLURM_CPUS_PER_GPU": "3"}
    assert srun.in_force([], variables) == {"cpus_per_gpu": "3"}
    assert srun.in_force([("cpus_per_task", "1")], variables) == {"cpus_per_task": "1"}


def test_who_wants_details_is_told_the_options_in_force(capfd, monkeypatch):
    monkeypatch.setenv("SBATCH_PARTITION", "long")
    submitted("-v", "--wrap=true")
    assert f"sbatch: {'partition':20}: long\n" in capfd.readouterr().err


def test_a_job_submitted_from_a_job_is_not_told_its_gpus_and_memory_but_a_step_is(monkeypatch):
    for name in ("SLURM_JOB_ID", "SLURM_GPUS", "SLURM_MEM_PER_CPU"):
        monkeypatch.setenv(name, "7")
    theirs = {"SLURM_GPUS=7", "SLURM_MEM_PER_CPU=7"}
    assert theirs.isdisjoint(submitted("--wrap=true").environment)
    assert "SLURM_GPUS=2" in submitted("--gpus=2", "--wrap=true").environment
    assert theirs < {*described({}, "true", [], Voice("srun")).environment}


@pytest.mark.parametrize("command", [sinfo, squeue])
def test_a_hidden_partition_is_shown_to_whoever_names_it(command):
    def fetch(expected, msg_type, record=None, version=0):
        raise LookupError(bool(record.show_flags & ShowFlag.ALL))

    controller = Submissions()
    controller.fetch = fetch
    for words, is_shown in [([], "False"), (["-p", "spare"], "True")]:
        with pytest.raises(LookupError, match=is_shown):
            command.run(words, lambda: controller)


@pytest.mark.parametrize("words", [[], ["-a"]])
def test_a_node_names_its_hidden_partitions_only_to_whoever_asks_for_all(words):
    def fetch(expected, msg_type, record=None, version=0):
        if isinstance(record, wire.PartitionInfoRequest):
            raise LookupError(bool(record.show_flags & ShowFlag.ALL))
        return wire.NodeInfoResponse()

    controller = Submissions()
    controller.fetch = fetch
    with pytest.raises(LookupError, match=str(bool(words))):
        scontrol.run([*words, "show", "node"], lambda: controller)


@pytest.mark.parametrize(("nodes", "wanted"), [("1", (1, 1)), ("1-2", (1, 2)), ("1-4", (3, 4))])
def test_of_more_named_nodes_than_a_job_may_have_any_will_do(nodes, wanted):
    job = submitted(f"-N{nodes}", "-wn[1-3]", "--wrap=true")
    assert (job.min_nodes, job.max_nodes, job.req_nodes) == (*wanted, "n[1-3]")
    waiting = wire.JobInfo(job_state=0, num_nodes=1, max_nodes=job.max_nodes, req_nodes=job.req_nodes)
    assert node_count(waiting) == wanted[0]


@pytest.mark.parametrize(("tasks", "text"), [(range(0, 31, 3), "0-30:3"), ([1, 2, 5], "1-2,5"), ([], "")])
def test_sacct_writes_the_waiting_tasks_of_an_array_as_they_were_asked_for(tasks, text):
    job = wire.DbJob(array_job_id=7, array_task_str=f"0x{sum(1 << each for each in tasks):X}", array_max_tasks=2)
    assert job_name(job) == f"7_[{text}%2]"


def test_an_exported_shell_function_passes_the_programs_of_install_links(tmp_path, monkeypatch):
    (python := tmp_path / "python").write_text(f"#!{sys.executable} -S\nimport os; print(*os.environ)")
    python.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(python))
    install_links._write_clients(tmp_path)
    assert b"BASH_FUNC_ml%%" in subprocess.check_output([tmp_path / "sbatch"], env={"BASH_FUNC_ml%%": "() { :; }"})


def test_sbatch_knows_the_names_of_options_that_slurms_manual_leaves_out():
    assert submitted("--tasks-per-node=3", "--wrap=true").ntasks_per_node == 3
    assert submitted("--tasks=3", "--wrap=true").ntasks_per_node == 3
    assert parts.read(["--cluster=far", "true"])[0].given == [("clusters", "far")]


def test_whole_asks_for_what_a_step_has_anyway():
    assert parts.read(["--whole", "true"])[0].given == [("whole", None)]
    assert step_of(whole=None).flags & StepFlag.WHOLE
    assert not step_of(whole=None, cpus_per_task="1").flags & StepFlag.WHOLE
    for other in ("exact", "exclusive"):
        with pytest.raises(CommandError, match=f"--whole and --{other}"):
            step_of(whole=None, **{other: None})


@pytest.mark.parametrize(
    ("inherited", "typed", "nodes"),
    [
        ({"nodes": "3", "ntasks": "6"}, {}, 3),
        ({"nodes": "3", "ntasks": "6"}, {"ntasks": "2"}, 2),
        ({"nodes": "3", "ntasks": "6"}, {"nodes": "1"}, 1),
        ({"nodes": "3"}, {"exclude": "n1"}, 2),
        ({}, {"ntasks": "6"}, 1),
    ],
)
def test_a_node_that_a_step_names_is_one_of_as_many_as_its_job_has(inherited, typed, nodes):
    asked = step_of(inherited, nodelist="n2", **typed)
    assert (asked.node_list, asked.min_nodes) == ("n2", nodes)


@pytest.mark.parametrize(
    ("hint", "cores", "threads"),
    [
        ("nomultithread,memory_bound", 1, 1),
        ("NoMultithread", NO_VAL16, 1),
        ("memory_bound,multithread", 1, NO_VAL16),
        ("multithread,nomultithread", NO_VAL16, 1),
    ],
)
def test_hints_come_in_lists_where_the_last_decides_about_threads(hint, cores, threads):
    job = submitted(f"--hint={hint}", "--wrap=true")
    assert (job.cores_per_socket, job.threads_per_core) == (cores, threads)
    told = [each for each in job.environment if "_PER_CORE=" in each]
    assert ("SLURM_THREADS_PER_CORE=1" in told, len(told)) == (threads == 1, 1)


def test_processors_are_held_at_one_speed_by_naming_it_twice():
    job = submitted("--cpu-freq=2000000-2000000:performance", "--wrap=true")
    assert (job.cpu_freq_min, job.cpu_freq_max) == (2000000, 2000000)


@pytest.mark.parametrize("what", ["hostnames", "hostlist", "hostlistsorted"])
def test_an_empty_list_of_workers_is_not_taken_for_the_nodes_of_the_job(monkeypatch, capsys, what):
    monkeypatch.setenv("SLURM_JOB_NODELIST", "n[1-2]")
    assert scontrol.run(["show", what, ""], Listing) == 0
    assert not capsys.readouterr().out.strip()


def test_a_script_that_asks_for_its_hosts_outside_of_a_job_is_told_that_it_has_none(monkeypatch, capsys):
    for name in ("SLURM_JOB_NODELIST", "SLURM_NODELIST"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("sys.stdin", io.StringIO())
    assert scontrol.run(["show", "hostnames"], Listing) == 0
    assert capsys.readouterr() == ("", "scontrol: error: host list is empty\n")


@thorough_only
def test_what_is_said_to_a_closed_stderr_fails_nothing_behind_a_script_of_bash(tmp_path):
    code = "import sys, flurm.utf8; flurm.utf8.speak_utf8(); print(1, file=sys.stderr)"
    (launcher := tmp_path / "launcher").write_text(f"exec {sys.executable} -c '{code}'")
    assert subprocess.run(["/bin/sh", "-c", f"bash {launcher} 2>&-"], check=False).returncode == 0


@thorough_only
def test_no_socket_takes_the_place_of_an_input_that_was_closed():
    code = "import os, socket, flurm.utf8; flurm.utf8.speak_utf8(); kept = socket.socket(); os.read(0, 1)"
    assert subprocess.run(["/bin/sh", "-c", '"$@" <&-', "-", sys.executable, "-c", code], check=False).returncode == 0


@pytest.mark.parametrize("word", ["yes", "No"])
def test_whether_to_kill_on_an_invalid_dependency_may_stand_in_the_next_word(word, tmp_path):
    plain, with_it = tmp_path / "plain", tmp_path / "with"
    plain.write_text("#!/bin/sh\n")
    with_it.write_text(f"#!/bin/sh\n#SBATCH --kill-on-invalid-dep {word}\n")
    meant = submitted(f"--kill-on-invalid-dep={word}", str(plain)).bitflags
    assert submitted("--kill-on-invalid-dep", word, str(plain)).bitflags == meant
    assert submitted(str(with_it)).bitflags == meant
