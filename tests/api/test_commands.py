"""From a command and its keywords to the job that is sent."""

import os
import signal
import subprocess
import threading

import pytest

from flurm.api.options import described
from flurm.client.connection import Controller
from protocol.auth import NoneSigner


def job_of(command, after=(), **options):
    return described(command, options, {}, Controller([], NoneSigner(0, 0, "here")), after)


def started(command, tmp_path):
    (script := tmp_path / "script").write_text(job_of(command).script)
    return subprocess.Popen(["/bin/sh", script], stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize("command", [["readlink", "/proc/self"], "readlink --no-newline /proc/self"])
def test_a_single_program_takes_the_place_of_the_shell_which_would_die_of_its_signals(command, tmp_path):
    with started(command, tmp_path) as script:
        assert int(script.stdout.read()) == script.pid


@pytest.mark.parametrize(
    "command", [["exit", "3"], "exit 3", ["A=3", "sh", "-c", "exit $A"], "sleep 0; exit 3", "sleep 0\nexit 3"]
)
def test_what_only_a_shell_can_do_is_left_to_it(command, tmp_path):
    with started(command, tmp_path) as script:
        assert script.wait() == 3


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_fork_can_submit_though_another_thread_was_about_to(monkeypatch):
    inside, go_on = threading.Event(), threading.Event()

    def slowly(*_):
        if not inside.is_set():
            inside.set()
            go_on.wait()

    monkeypatch.setattr("flurm.client.clusters.first_other", slowly)
    (thread := threading.Thread(target=job_of, args=("true",))).start()
    inside.wait()
    if not (child := os.fork()):
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(10)
            job_of("true")
            os._exit(0)
        finally:
            os._exit(1)
    go_on.set()
    thread.join()
    assert os.waitpid(child, 0)[1] == 0


def test_a_job_from_within_a_job_is_not_told_the_tasks_of_that_one(monkeypatch):
    outer = {"SLURM_NTASKS": "3", "SLURM_NPROCS": "3", "SLURM_NTASKS_PER_NODE": "3", "SLURM_CPUS_PER_TASK": "8"}
    outer |= {"SLURM_CPU_BIND": "quiet,mask_cpu:0xf0"}
    for name, value in {**outer, "SLURM_JOB_ID": "7", "SLURM_STEP_ID": "0"}.items():
        monkeypatch.setenv(name, value)
    told = dict(each.split("=", 1) for each in job_of("srun hostname", cpus=2).environment)
    assert {name: told[name] for name in outer if name in told} == {"SLURM_CPUS_PER_TASK": "2"}


def test_the_options_of_a_script_that_is_indented_as_a_whole_count():
    job = job_of("""
        #!/bin/sh
        #SBATCH --cpus-per-task=3

        #SBATCH --job-name=mine
        true
        #SBATCH --job-name=late
    """)
    assert (job.cpus_per_task, job.name) == (3, "mine")
    assert job_of("#!/bin/sh\n #SBATCH --job-name=off\n").name == "sbatch"


def test_after_is_refused_beside_dependencies_of_which_one_would_do():
    with pytest.raises(ValueError, match="any one"):
        job_of("true", after=7, dependency="afterok:8?afterok:9")


def test_the_first_job_of_a_chain_is_after_none():
    assert not job_of("true", after=None).dependency


@pytest.mark.parametrize("command", ["./job.sh", ["bash", "job.sh"]])
def test_that_the_lines_of_a_script_that_a_command_runs_do_not_count_is_told(command, tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH --gpus=1\ntrue\n")
    job_of(command)
    assert "#SBATCH lines" in caplog.text


def test_a_tilde_is_the_home_and_makes_no_directory_of_that_name(monkeypatch):
    monkeypatch.setenv("HOME", "/home/ada")
    job = job_of("true", chdir="~/runs", output="~/log", name="~")
    assert (job.work_dir, job.std_out, job.name) == ("/home/ada/runs", "/home/ada/log", "~")


def test_the_tasks_of_an_array_may_be_any_collection():
    assert job_of("true", array={1: "a", 5: "b"}.keys()).array_inx == "1,5"


def test_who_comes_from_submitit_is_not_sent_to_the_least_time():
    with pytest.raises(TypeError, match="did you mean 'time'"):
        job_of("true", timeout_min=5)
