"""Behaviour of sbatch, srun and other commands that scripts written for Slurm rely on."""

import io
import subprocess
import sys

import pytest

from flurm.cli.setup import install_links
from flurm.client.errors import CommandError, RpcError
from flurm.client.jobs import node_count
from flurm.client.sacct.fields import format_job_id
from flurm.client.sbatch import command as sbatch
from flurm.client.sbatch.environment import without_job_resource_env
from flurm.client.scontrol import command as scontrol
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue import command as squeue
from flurm.client.srun import command as srun
from flurm.client.srun import het_components, launch, step
from flurm.client.srun.monitor import ComponentTasks, StepMonitor, TerminationPolicy
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.job_options import build_interactive_job
from flurm.slurm.launch.filenames import expand_filename, srun_filename_spec
from protocol import messages as wire
from protocol.constants import NO_VAL16, ShowFlag, StepFlag
from protocol.errno import Errno
from tests.support.client.fake_controllers import ArrayJobController, RecordingController, run_sbatch
from tests.thorough import thorough_only


def test_a_comma_in_quotes_is_part_of_an_exported_value():
    assert {"A='1,2'", 'B="3,4"', "C=5"} < {*run_sbatch("--export=A='1,2',B=\"3,4\",C=5", "--wrap=true").environment}


@pytest.mark.parametrize(("export", "logs_in"), [("NONE", True), ("NIL", False)])
def test_nil_exports_nothing_and_reads_no_profile(export, logs_in):
    assert ("SLURM_GET_USER_ENV=1" in run_sbatch(f"--export={export}", "--wrap=true").environment) == logs_in


def test_uppercase_none_discards_output():
    assert run_sbatch("-e", "NONE", "--wrap=true").std_err == "/dev/null"


def test_script_is_searched_in_path(tmp_path, monkeypatch):
    (tmp_path / "far-away").write_text("#!/bin/sh\n")
    monkeypatch.setenv("PATH", f"/no/such/folder:{tmp_path}")
    assert run_sbatch("far-away", "x").argv == [f"{tmp_path}/far-away", "x"]


@pytest.mark.parametrize(("code", "status"), [(Errno.ESLURM_INVALID_PARTITION_NAME, 63), (Errno.ESLURM_NODES_BUSY, 64)])
def test_slurm_exit_variables_set_exit_status_on_rejection(monkeypatch, code, status):
    monkeypatch.setenv("SLURM_EXIT_ERROR", "63")
    monkeypatch.setenv("SLURM_EXIT_IMMEDIATE", "64")
    with pytest.raises(CommandError) as raised:
        sbatch.run(["--wrap=true"], lambda: RecordingController(RpcError(code)))
    assert raised.value.status == status


def test_srun_jobid_accepts_array_task_id():
    assert het_components.resolve_jobid_option({"jobid": "7_1"}, ArrayJobController(), CommandLog("srun")) == 8
    with pytest.raises(CommandError, match="7_2 is not running"):
        het_components.resolve_jobid_option({"jobid": "7_2"}, ArrayJobController(), CommandLog("srun"))


def test_step_id_is_zero_padded_in_file_names():
    assert expand_filename("%3s", srun_filename_spec(7, 2, "ann", {}), "") == "002"


def test_deleted_working_directory_is_reported(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tmp_path.rmdir()
    with pytest.raises(CommandError, match="getcwd failed"):
        run_sbatch("--wrap=true")


@pytest.mark.parametrize(("cli_options", "warns"), [((), True), (("--mem=1G",), False)])
def test_conflicting_memory_directives_warn_which_one_applies(tmp_path, capfd, cli_options, warns):
    (script := tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH --mem-per-cpu=2G --mem=1G\n")
    assert run_sbatch(*cli_options, str(script)).pn_min_memory == 1024
    assert ("using only --mem\n" in capfd.readouterr().err) is warns


def test_signal_0_is_rejected():
    with pytest.raises(CommandError, match="Invalid --signal"):
        run_sbatch("--signal=0@5", "--wrap=true")


def build_step_request(inherited=(), packs=False, **cli_options):
    """Return srun's step request in a three-node job, given inherited and command-line options."""
    allocation = wire.Allocation(job_id=7, node_list="n[1-3]", node_cnt=3, cpus_per_node=[16, 8], cpu_count_reps=[2, 1])
    reporter = CommandLog("srun")
    options = step.fit_to_allocation(
        allocation, {"jobid": "7", **dict(inherited), **cli_options}, cli_options, reporter, pack_nodes=packs
    )
    return step.build_request(build_interactive_job(options, "step", [], reporter), allocation, options, reporter)


@pytest.mark.parametrize(
    ("nodes", "extra", "expected"), [("1-2", {}, 2), ("2-9", {}, 3), ("1-3", {"exclude": "n1"}, 2)]
)
def test_node_range_without_ntasks_uses_as_many_nodes_as_possible(nodes, extra, expected):
    request = build_step_request(nodes=nodes, **extra)
    assert (request.min_nodes, request.num_tasks) == (expected, expected)


@pytest.mark.parametrize(
    ("cli_options", "is_whole"),
    [
        ({"gpus": "1"}, False), ({"gres": "gpu:a100:1"}, False), ({"gpus_per_task": "1", "ntasks": "1"}, False),
        ({"gpus": "1", "whole": None}, True), ({"gpus": "1", "gres": "none"}, True), ({}, True),
    ],
)  # fmt: skip
def test_step_with_cpus_per_gpu_leaves_other_cpus_free(cli_options, is_whole):
    assert bool(build_step_request({"cpus_per_gpu": "2"}, **cli_options).flags & StepFlag.WHOLE) is is_whole


def test_het_step_component_keeps_its_node_range():
    allocation, cli_options = wire.Allocation(job_id=7, node_list="n[1-3]", node_cnt=3), {"nodes": "1-3"}
    assert (
        step.fit_to_allocation(allocation, cli_options, cli_options, CommandLog("srun"), is_component=True)["nodes"]
        == "1-3"
    )


def test_nodes_and_ntasks_per_node_override_inherited_ntasks():
    assert build_step_request({"ntasks": "8"}, nodes="2", ntasks_per_node="1").num_tasks == 2
    assert build_step_request({"ntasks": "8", "nodes": "2"}, ntasks_per_node="1").num_tasks == 8
    assert build_step_request(ntasks="8", nodes="2", ntasks_per_node="1").num_tasks == 8


def test_step_with_gres_none_does_not_inherit_job_gpus():
    assert (build_step_request(gres="NONE").tres_per_node, build_step_request().tres_per_node) == ("none", None)
    request = build_step_request({"gpus_per_node": "2", "gpus": "6"}, gres="none")
    assert (request.tres_per_node, request.tres_per_step) == ("none", None)


def test_step_inherits_mem_per_gpu_without_requesting_gpus():
    assert build_step_request({"mem_per_gpu": "500"}).mem_per_tres == "gres:gpu:500"


def test_only_cpus_per_task_implies_exact():
    assert build_step_request({"threads_per_core": "1"}).flags & StepFlag.WHOLE
    assert build_step_request(cpus_per_task="4", overcommit=None).flags & StepFlag.WHOLE
    assert not build_step_request(cpus_per_task="4").flags & StepFlag.WHOLE


@pytest.mark.parametrize("shape", ["sockets_per_node", "cores_per_socket", "threads_per_core", "extra_node_info"])
def test_node_geometry_implies_ntasks_for_salloc_but_not_srun(shape):
    options = {"nodes": "2", shape: "2"}
    assert build_interactive_job(options, "job", [], CommandLog("salloc")).num_tasks == 4
    assert (
        build_interactive_job(options, "job", [], CommandLog("srun")).min_cpus
        == build_step_request(**options).num_tasks
        == 2
    )


def test_full_extra_node_info_implies_ntasks_for_srun():
    assert build_step_request(nodes="2", extra_node_info="2:1:1").num_tasks == 4


@pytest.mark.parametrize(
    ("cli_options", "tasks"),
    [({"exclusive": None}, 4), ({"exclusive": "user"}, 1), ({}, 1), ({"mincpus": "+4"}, 4), ({"mincpus": "1"}, 1)],
)
def test_standalone_srun_fills_node_only_with_exclusive_or_larger_mincpus(cli_options, tasks):
    allocation = wire.Allocation(job_id=7, node_list="n1", node_cnt=1, cpus_per_node=[4], cpu_count_reps=[1])
    options, reporter = {"cpus_per_task": "1", **cli_options}, CommandLog("srun")
    assert (
        step.build_request(
            build_interactive_job(options, "step", [], reporter), allocation, options, reporter
        ).num_tasks
        == tasks
    )


@pytest.mark.parametrize(
    ("cli_options", "tasks"),
    [({}, 10), ({"nodes": "1"}, 4), ({"nodelist": "n3"}, 2), ({"exclude": "n1"}, 6), ({"ntasks": "3"}, 3)],
)
def test_step_with_only_cpus_per_task_fills_its_nodes(cli_options, tasks):
    request = build_step_request(cpus_per_task="4", **cli_options)
    assert (request.num_tasks, request.cpu_count) == (tasks, 4 * tasks)


@pytest.mark.parametrize(("distribution", "min_nodes"), [("block,Pack", 1), ("block,NoPack", 3)])
def test_packed_step_may_use_fewer_nodes(distribution, min_nodes):
    request = build_step_request(ntasks="5", distribution=distribution)
    assert (request.min_nodes, request.max_nodes) == (min_nodes, 3)


@pytest.mark.parametrize(
    ("cli_options", "min_nodes"),
    [
        ({}, 1),
        ({"distribution": "block:block"}, 1),
        ({"distribution": "block,NoPack"}, 3),
        ({"distribution": "cyclic"}, 3),
        ({"nodes": "3"}, 3),
    ],
)
def test_block_step_may_use_fewer_nodes_if_site_packs_nodes(cli_options, min_nodes):
    request = build_step_request(packs=True, ntasks="5", **cli_options)
    assert (request.min_nodes, request.max_nodes) == (min_nodes, 3)


def test_step_status_distinguishes_failed_and_successful_tasks(capfd):
    layout = wire.StepLayout(node_list="n1", tids=[[0, 1, 2]])
    tasks = ComponentTasks(wire.StepId(job_id=7, step_id=0), layout, set())
    watch = StepMonitor([tasks], None, CommandLog("srun"), TerminationPolicy(False, 0, False, "tell"))
    watch._on_tasks_exited(tasks, [1], 5 << 8)
    watch._on_tasks_exited(tasks, [2], 0)
    watch._log_task_states()
    states = [line.partition(" task ")[2] for line in capfd.readouterr().err.splitlines()[1:]]
    assert states == ["0: running", "1: exited abnormally", "2: exited"]


def test_srun_reads_options_from_environment(monkeypatch):
    variables = {"SLURM_GPU_BIND": "closest", "SLURM_STEP_GRES": "gpu:1", "SLURM_WORKING_DIR": "/tmp"}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert srun.effective_options([]).items() >= {"gpu_bind": "closest", "gres": "gpu:1", "chdir": "/tmp"}.items()


@pytest.mark.parametrize(
    ("tres_per_task", "binding", "expected"),
    [
        ("cpu=2,gres/gpu=1", "gres/gpu:per_task:1", {"cpus_per_task": "2", "gpus_per_task": "1"}),
        ("gres/gpu:a=2,license/x=1", "gres/gpu:none", {"gpus_per_task": "a:2", "gpu_bind": "none"}),
        ("", "gres/nic:closest+gres/gpu:map_gpu:1,0", {"gpu_bind": "map_gpu:1,0", "tres_bind": "gres/nic:closest"}),
    ],
)
def test_srun_reads_tres_variables_set_by_newer_sbatch(tres_per_task, binding, expected):
    variables = {"SLURM_TRES_PER_TASK": tres_per_task, "SLURM_TRES_BIND": binding}
    assert srun.effective_options([], variables) == expected
    assert srun.effective_options([("gpus_per_task", "3")], variables)["gpus_per_task"] == "3"
    assert not without_job_resource_env(variables | {"SLURM_JOB_ID": "7"}).keys() & variables.keys()


@pytest.mark.parametrize("zero", ["0", "a100:0"])
def test_zero_gpus_per_task_falls_back_to_job_gpus(zero):
    assert (
        srun.effective_options([("gpus_per_task", zero)], {})
        == srun.effective_options([], {"SLURM_GPUS_PER_TASK": zero})
        == {}
    )
    assert srun.effective_options([("gpus_per_task", zero)], {"SLURM_GPUS_PER_TASK": "1"}) == {"gpus_per_task": "1"}


@pytest.mark.parametrize(
    ("gpus_per_task", "binding"), [("0", None), ("a100", "gpu:per_task:1"), ("a:2,b:1", "gpu:per_task:3")]
)
def test_gpus_per_task_implies_per_task_binding(gpus_per_task, binding):
    assert launch._implied_gpu_bind({"gpus_per_task": gpus_per_task}) == binding


def test_cpus_per_task_overrides_inherited_cpus_per_gpu():
    variables = {"SLURM_CPUS_PER_GPU": "3"}
    assert srun.effective_options([], variables) == {"cpus_per_gpu": "3"}
    assert srun.effective_options([("cpus_per_task", "1")], variables) == {"cpus_per_task": "1"}


def test_verbose_prints_effective_options(capfd, monkeypatch):
    monkeypatch.setenv("SBATCH_PARTITION", "long")
    run_sbatch("-v", "--wrap=true")
    assert f"sbatch: {'partition':20}: long\n" in capfd.readouterr().err


def test_gpu_and_memory_variables_reach_steps_but_not_nested_jobs(monkeypatch):
    for name in ("SLURM_JOB_ID", "SLURM_GPUS", "SLURM_MEM_PER_CPU"):
        monkeypatch.setenv(name, "7")
    parent_variables = {"SLURM_GPUS=7", "SLURM_MEM_PER_CPU=7"}
    assert parent_variables.isdisjoint(run_sbatch("--wrap=true").environment)
    assert "SLURM_GPUS=2" in run_sbatch("--gpus=2", "--wrap=true").environment
    assert parent_variables < {*build_interactive_job({}, "true", [], CommandLog("srun")).environment}


@pytest.mark.parametrize("command", [sinfo, squeue])
def test_hidden_partition_is_shown_if_named(command):
    def fetch(expected, msg_type, record=None, version=0):
        raise LookupError(bool(record.show_flags & ShowFlag.ALL))

    controller = RecordingController()
    controller.fetch = fetch
    for args, is_shown in [([], "False"), (["-p", "spare"], "True")]:
        with pytest.raises(LookupError, match=is_shown):
            command.run(args, lambda: controller)


@pytest.mark.parametrize("args", [[], ["-a"]])
def test_show_node_lists_hidden_partitions_only_with_all(args):
    def fetch(expected, msg_type, record=None, version=0):
        if isinstance(record, wire.PartitionInfoRequest):
            raise LookupError(bool(record.show_flags & ShowFlag.ALL))
        return wire.NodeInfoResponse()

    controller = RecordingController()
    controller.fetch = fetch
    with pytest.raises(LookupError, match=str(bool(args))):
        scontrol.run([*args, "show", "node"], lambda: controller)


@pytest.mark.parametrize(("nodes", "expected"), [("1", (1, 1)), ("1-2", (1, 2)), ("1-4", (3, 4))])
def test_nodelist_may_name_more_nodes_than_requested(nodes, expected):
    job = run_sbatch(f"-N{nodes}", "-wn[1-3]", "--wrap=true")
    assert (job.min_nodes, job.max_nodes, job.req_nodes) == (*expected, "n[1-3]")
    pending = wire.JobInfo(job_state=0, num_nodes=1, max_nodes=job.max_nodes, req_nodes=job.req_nodes)
    assert node_count(pending) == expected[0]


@pytest.mark.parametrize(("tasks", "text"), [(range(0, 31, 3), "0-30:3"), ([1, 2, 5], "1-2,5"), ([], "")])
def test_sacct_formats_pending_array_tasks_as_ranges(tasks, text):
    job = wire.DbJob(array_job_id=7, array_task_str=f"0x{sum(1 << task for task in tasks):X}", array_max_tasks=2)
    assert format_job_id(job) == f"7_[{text}%2]"


def test_installed_launchers_preserve_exported_shell_functions(tmp_path, monkeypatch):
    (python := tmp_path / "python").write_text(f"#!{sys.executable} -S\nimport os; print(*os.environ)")
    python.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(python))
    install_links._write_client_scripts(tmp_path)
    assert b"BASH_FUNC_ml%%" in subprocess.check_output([tmp_path / "sbatch"], env={"BASH_FUNC_ml%%": "() { :; }"})


def test_undocumented_slurm_option_aliases_are_accepted():
    assert run_sbatch("--tasks-per-node=3", "--wrap=true").ntasks_per_node == 3
    assert run_sbatch("--tasks=3", "--wrap=true").ntasks_per_node == 3
    assert het_components.parse_segments(["--cluster=far", "true"])[0].parsed == [("clusters", "far")]


def test_whole_matches_default_and_conflicts_with_exact_and_exclusive():
    assert het_components.parse_segments(["--whole", "true"])[0].parsed == [("whole", None)]
    assert build_step_request(whole=None).flags & StepFlag.WHOLE
    assert not build_step_request(whole=None, cpus_per_task="1").flags & StepFlag.WHOLE
    for other in ("exact", "exclusive"):
        with pytest.raises(CommandError, match=f"--whole and --{other}"):
            build_step_request(whole=None, **{other: None})


@pytest.mark.parametrize(
    ("inherited", "cli_options", "nodes"),
    [
        ({"nodes": "3", "ntasks": "6"}, {}, 3),
        ({"nodes": "3", "ntasks": "6"}, {"ntasks": "2"}, 2),
        ({"nodes": "3", "ntasks": "6"}, {"nodes": "1"}, 1),
        ({"nodes": "3"}, {"exclude": "n1"}, 2),
        ({}, {"ntasks": "6"}, 1),
    ],
)
def test_step_with_nodelist_inherits_job_node_count(inherited, cli_options, nodes):
    request = build_step_request(inherited, nodelist="n2", **cli_options)
    assert (request.node_list, request.min_nodes) == ("n2", nodes)


@pytest.mark.parametrize(
    ("hint", "cores", "threads"),
    [
        ("nomultithread,memory_bound", 1, 1),
        ("NoMultithread", NO_VAL16, 1),
        ("memory_bound,multithread", 1, NO_VAL16),
        ("multithread,nomultithread", NO_VAL16, 1),
    ],
)
def test_last_hint_in_list_decides_threads(hint, cores, threads):
    job = run_sbatch(f"--hint={hint}", "--wrap=true")
    assert (job.cores_per_socket, job.threads_per_core) == (cores, threads)
    variables = [entry for entry in job.environment if "_PER_CORE=" in entry]
    assert ("SLURM_THREADS_PER_CORE=1" in variables, len(variables)) == (threads == 1, 1)


def test_cpu_freq_accepts_equal_min_and_max():
    job = run_sbatch("--cpu-freq=2000000-2000000:performance", "--wrap=true")
    assert (job.cpu_freq_min, job.cpu_freq_max) == (2000000, 2000000)


@pytest.mark.parametrize("entity", ["hostnames", "hostlist", "hostlistsorted"])
def test_empty_hostlist_does_not_default_to_job_nodelist(monkeypatch, capsys, entity):
    monkeypatch.setenv("SLURM_JOB_NODELIST", "n[1-2]")
    assert scontrol.run(["show", entity, ""], ArrayJobController) == 0
    assert not capsys.readouterr().out.strip()


def test_show_hostnames_outside_job_reports_empty_list(monkeypatch, capsys):
    for name in ("SLURM_JOB_NODELIST", "SLURM_NODELIST"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("sys.stdin", io.StringIO())
    assert scontrol.run(["show", "hostnames"], ArrayJobController) == 0
    assert capsys.readouterr() == ("", "scontrol: error: host list is empty\n")


@thorough_only
def test_writing_to_closed_stderr_succeeds_under_bash_launcher(tmp_path):
    code = "import sys, flurm.util.utf8; flurm.util.utf8.ensure_utf8_mode(); print(1, file=sys.stderr)"
    (launcher := tmp_path / "launcher").write_text(f"exec {sys.executable} -c '{code}'")
    assert subprocess.run(["/bin/sh", "-c", f"bash {launcher} 2>&-"], check=False).returncode == 0


@thorough_only
def test_socket_does_not_reuse_closed_stdin_descriptor():
    code = (
        "import os, socket, flurm.util.utf8; flurm.util.utf8.ensure_utf8_mode(); kept = socket.socket(); os.read(0, 1)"
    )
    assert subprocess.run(["/bin/sh", "-c", '"$@" <&-', "-", sys.executable, "-c", code], check=False).returncode == 0


@pytest.mark.parametrize("value", ["yes", "No"])
def test_kill_on_invalid_dep_accepts_value_as_next_argument(value, tmp_path):
    plain, with_directive = tmp_path / "plain", tmp_path / "with"
    plain.write_text("#!/bin/sh\n")
    with_directive.write_text(f"#!/bin/sh\n#SBATCH --kill-on-invalid-dep {value}\n")
    expected = run_sbatch(f"--kill-on-invalid-dep={value}", str(plain)).bitflags
    assert run_sbatch("--kill-on-invalid-dep", value, str(plain)).bitflags == expected
    assert run_sbatch(str(with_directive)).bitflags == expected
