"""Tests of converting a command and keyword options into a job description."""

import os
import signal
import subprocess
import threading

import pytest

from flurm.api.job_description import build_job_description
from flurm.client.connection import ControllerClient
from protocol.auth import NoneSigner


def describe_job(command, after=(), **options):
    return build_job_description(command, options, {}, ControllerClient([], NoneSigner(0, 0, "here")), after)


def start_script(command, tmp_path):
    """Start the batch script generated for `command` locally and return the process."""
    (script := tmp_path / "script").write_text(describe_job(command).script)
    return subprocess.Popen(["/bin/sh", script], stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize("command", [["readlink", "/proc/self"], "readlink --no-newline /proc/self"])
def test_single_program_is_execed_in_place_of_shell(command, tmp_path):
    """Otherwise, signals meant for the program would kill the shell."""
    with start_script(command, tmp_path) as script:
        assert int(script.stdout.read()) == script.pid


@pytest.mark.parametrize(
    "command", [["exit", "3"], "exit 3", ["A=3", "sh", "-c", "exit $A"], "sleep 0; exit 3", "sleep 0\nexit 3"]
)
def test_shell_constructs_still_run_in_shell(command, tmp_path):
    with start_script(command, tmp_path) as script:
        assert script.wait() == 3


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_can_submit_while_parent_thread_is_submitting(monkeypatch):
    entered, resume = threading.Event(), threading.Event()

    def block_first_call(*_):
        if not entered.is_set():
            entered.set()
            resume.wait()

    monkeypatch.setattr("flurm.client.cluster_selection.first_remote_name", block_first_call)
    (thread := threading.Thread(target=describe_job, args=("true",))).start()
    entered.wait()
    if not (child := os.fork()):
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(10)
            describe_job("true")
            os._exit(0)
        finally:
            os._exit(1)
    resume.set()
    thread.join()
    assert os.waitpid(child, 0)[1] == 0


def test_nested_job_does_not_inherit_task_variables(monkeypatch):
    outer = {"SLURM_NTASKS": "3", "SLURM_NPROCS": "3", "SLURM_NTASKS_PER_NODE": "3", "SLURM_CPUS_PER_TASK": "8"}
    outer |= {"SLURM_CPU_BIND": "quiet,mask_cpu:0xf0"}
    for name, value in {**outer, "SLURM_JOB_ID": "7", "SLURM_STEP_ID": "0"}.items():
        monkeypatch.setenv(name, value)
    env = dict(entry.split("=", 1) for entry in describe_job("srun hostname", cpus=2).environment)
    assert {name: env[name] for name in outer if name in env} == {"SLURM_CPUS_PER_TASK": "2"}


def test_sbatch_directives_apply_in_uniformly_indented_script():
    job = describe_job("""
        #!/bin/sh
        #SBATCH --cpus-per-task=3

        #SBATCH --job-name=mine
        true
        #SBATCH --job-name=late
    """)
    assert (job.cpus_per_task, job.name) == (3, "mine")
    assert describe_job("#!/bin/sh\n #SBATCH --job-name=off\n").name == "sbatch"


def test_after_cannot_be_combined_with_or_dependency():
    with pytest.raises(ValueError, match="any one"):
        describe_job("true", after=7, dependency="afterok:8?afterok:9")


def test_after_none_adds_no_dependency():
    assert not describe_job("true", after=None).dependency


@pytest.mark.parametrize("command", ["./job.sh", ["bash", "job.sh"]])
def test_warns_that_directives_of_wrapped_script_are_ignored(command, tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH --gpus=1\ntrue\n")
    describe_job(command)
    assert "#SBATCH lines" in caplog.text


def test_tilde_is_expanded_in_paths_but_not_in_job_name(monkeypatch):
    monkeypatch.setenv("HOME", "/home/ada")
    job = describe_job("true", chdir="~/runs", output="~/log", name="~")
    assert (job.work_dir, job.std_out, job.name) == ("/home/ada/runs", "/home/ada/log", "~")


def test_array_accepts_any_collection():
    assert describe_job("true", array={1: "a", 5: "b"}.keys()).array_inx == "1,5"


def test_submitit_timeout_min_suggests_time_option():
    with pytest.raises(TypeError, match="did you mean 'time'"):
        describe_job("true", timeout_min=5)
