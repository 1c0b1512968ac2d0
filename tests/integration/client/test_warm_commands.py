"""The everyday commands run in one warm worker against a real controller, and behave as in a fresh process."""

import os
import pty
import re
import signal
import sys
from pathlib import Path

import pytest

from flurm.client import native_launcher
from tests.support.client.launchers import Launchers, needs_launcher
from tests.support.controller.in_process import running_controller
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = needs_launcher
ENDED, HELD, FAILED, LONG = 1, 2, 3, 4
QUERIES = (
    f"show {ENDED}", f"show {HELD}", f"why {HELD}", f"why {FAILED}", f"logs {ENDED}", "history", "gpus", "status",
    "stats", "plan", "usage", f"results {ENDED}", "queue", "cluster status", "config show", "data list", "nodes list",
    "notify list", "quota show", "users list", "sacct", "sacctmgr show qos", "sinfo", "sprio", "squeue", "sshare",
    "sreport cluster utilization", f"sstat {ENDED}", "sdiag --reset", "show 999", "logs", "history --no-such-option",
)  # fmt: skip
CHANGES = (
    "submit --hold true", "submit --hold --sync project true", "submit --hold --chdir project true",
    "sweep --hold --no-sync --grid x=1,2 echo {x}", f"retry {FAILED}", "sbatch -H --wrap true",
    f"scontrol release {ENDED}", f"scontrol hold {HELD}", f"scontrol update job={HELD} comment=x", "cancel 999",
    "scancel -n none", "data rm none", "quota set --per-user gpus=2", "quota unset --per-user gpus",
    "sacctmgr -i modify qos normal set priority=0", "run echo hello", "clean", "pause 999", "continue 999",
    f"ls {ENDED}",
)  # fmt: skip


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    directory = tmp_path_factory.mktemp("warm")
    with (
        running_controller(directory, embedded_node=True),
        Launchers(directory, FLURM_CONF=str(directory / "flurm.toml")) as launchers,
    ):
        launchers.check("git init -q project; git -C project -c user.name=a -c user.email=a commit -qm a --allow-empty")
        for job in ("echo done", "--hold true", "false", "seq 100000"):
            assert launchers.run(f"flurm submit {job}")[2] == 0
        wait_until(lambda: launchers.check("squeue -h -o %i") == f"{HELD}\n")
        wait_until(lambda: launchers.check("sacct -nX -s CD,F -S now-1hour -E now+1hour").count("\n") == 3)
        yield launchers


def run_both_ways(lab, script):
    """Return the results of a script in a fresh and in a warm process, without what depends on the moment."""
    results = lab.run(f"export FLURM_WARM=0; {script}"), lab.run(script)
    return [(re.sub(r"[\d.]+| +", "", out), re.sub(r"\d+", "", error), status) for out, error, status in results]


def test_every_listed_command_is_tested_here():
    lines = (*QUERIES, *CHANGES)
    assert [name for name in native_launcher.FLURM_COMMANDS if not any(line.startswith(name) for line in lines)] == []


@thorough_only
def test_everyday_commands_share_one_worker(lab):
    before, workers = lab.fallbacks, lab.workers()
    for line in (*QUERIES, *CHANGES):
        error = lab.run(f"flurm {line}")[1]
        is_mistyped = line in ("logs", "history --no-such-option")
        assert (lab.fallbacks, "internal error" in error, "Usage:" in error) == (before, False, is_mistyped), line
    assert lab.workers() == workers


@thorough_only
@pytest.mark.parametrize("line", [*QUERIES, *CHANGES])
def test_command_gives_the_result_of_a_fresh_process(lab, line):
    fresh, warm = run_both_ways(lab, f"flurm {line}")
    assert warm == fresh


@thorough_only
@pytest.mark.parametrize(
    "script",
    [
        f"flurm logs {LONG} | head -1; exit ${{PIPESTATUS[0]}}",
        f"flurm show {ENDED} > /dev/full",
        f"rm -f out; umask 027; scontrol write batch_script {HELD} out; ls -l out | cut -c 1-10",
        f"(echo n; sleep 1; echo rest) | scancel -i {HELD}",
        "echo n | sacctmgr add account spare",
        "echo ping | scontrol",
        "printf 'x\\n1\\n2\\n' | flurm sweep --dry-run --csv /dev/stdin echo {x}",
    ],
)
def test_streams_prompts_and_files_are_those_of_a_fresh_process(lab, script):
    fresh, warm = run_both_ways(lab, script)
    assert warm == fresh


@thorough_only
def test_submission_records_the_commit_without_leaving_the_worker(lab):
    before = lab.fallbacks
    job = lab.check("cd project; flurm submit --hold --parsable true").strip()
    assert lab.check("git -C project rev-parse HEAD")[:7] in lab.check(f"flurm show {job}")
    assert lab.fallbacks == before


@thorough_only
def test_confirmation_on_a_terminal_needs_only_one_line(lab):
    primary, secondary = pty.openpty()
    os.write(primary, b"n\n")
    process = lab.spawn("flurm cancel --all", stdin=secondary)
    assert "nothing was cancelled" in process.communicate(timeout=60)[1]
    os.close(primary), os.close(secondary)


@thorough_only
@pytest.mark.parametrize("line", [f"logs --follow {HELD}", "gpus --watch"])
def test_endless_command_gets_its_own_process(lab, line):
    process = lab.spawn(f"exec flurm {line} 2>&1")
    process.stdout.readline()
    assert Path(f"/proc/{process.pid}/exe").samefile(sys.executable)
    process.send_signal(signal.SIGINT)
    process.communicate()
    assert process.returncode == 130


def start_run(lab, command):
    """Start `flurm run` with a job that prints its ID first, and return the process and that ID."""
    process = lab.spawn(f"exec flurm run 'echo $SLURM_JOB_ID; {command}'")
    return process, process.stdout.readline().strip()


@thorough_only
@pytest.mark.parametrize("command", ["sleep 100", "seq 1000000; sleep 100"], ids=["quiet", "full pipe"])
def test_interrupt_cancels_the_job_of_run(lab, command):
    before, (process, job) = lab.fallbacks, start_run(lab, command)
    with process:
        process.send_signal(signal.SIGINT)
        assert (process.stderr.read(), process.wait()) == (f"flurm: cancelling job {job}\n", 130)
    assert "CANCELLED" in lab.run(f"flurm wait {job}")[0] and lab.fallbacks == before + 1


@thorough_only
def test_closed_terminal_ends_the_worker_of_run_but_not_its_job(lab):
    process, job = start_run(lab, "sleep 100")
    workers = len(lab.workers())
    with process:
        process.send_signal(signal.SIGHUP)
    wait_until(lambda: len(lab.workers()) < workers)
    assert lab.check(f"squeue -h -o %T -j {job}; scancel {job}") == "RUNNING\n"
