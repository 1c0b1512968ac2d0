"""Slurm's own clients on a machine without munged: they get their credentials from the socket that FLURM serves."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

import pytest

import flurm
from tests.slurm import roots
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import CLUSTER_DIR, Outcome, Sandbox
from tests.slurm.test_clients import why_not
from tests.thorough import THOROUGH, thorough_only

FLURM = str(PROGRAMS / "flurm")
JOB_TIMEOUT_S = 20.0
READ_METRICS = "import urllib.request as r; print(r.urlopen('http://localhost:9090/metrics').read().decode())"
RELEASES = ["22.05"]
if THOROUGH:
    RELEASES.append(pytest.param("24.11", marks=pytest.mark.trixie))
pytestmark = pytest.mark.slurm


def bare_machine(release: str) -> Sandbox:
    if reason := why_not(release):
        pytest.skip(reason)
    return Sandbox(roots.ensure() if release != "22.05" else None, munged=False)


def succeeded(outcome: Outcome) -> str:
    assert outcome.exit == 0, outcome.stderr
    return outcome.stdout


def await_output(machine: Sandbox, path: str) -> str:
    give_up = time.monotonic() + JOB_TIMEOUT_S
    while not (text := machine.read(path)) and time.monotonic() < give_up:
        time.sleep(0.05)
    return text


@pytest.mark.parametrize("release", RELEASES)
def test_an_ordinary_user_starts_flurm_and_works_with_slurms_clients(release):
    with bare_machine(release) as machine:
        machine.open_to_others(Path(FLURM), Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        assert machine.run("ls /run/munge /etc/munge/munge.key").stdout == ""
        succeeded(machine.run([FLURM, "start"], user="alice"))
        machine.write("/mnt/alice/slurm.conf", succeeded(machine.run([FLURM, "client-config"], user="alice")), "alice")

        def client(command: str) -> str:
            return succeeded(
                machine.run(f"export SLURM_CONF=~/slurm.conf; {command}", "alice", foreign=release != "22.05")
            )

        assert "Submitted batch job 1" in client("sbatch -o out --wrap 'id -un'")
        assert await_output(machine, "/mnt/alice/out") == "alice\n"
        client("sbatch --wait --wrap true")
        assert client("squeue -h -t all -o '%i %u %T'").splitlines() == ["1 alice COMPLETED", "2 alice COMPLETED"]
        assert client("sacct -nPX -S now-1hour -o jobid,user,state") == "1|alice|COMPLETED\n2|alice|COMPLETED\n"
        assert machine.run([FLURM, "stop"], user="alice").exit == 0


@thorough_only
def test_commands_in_a_job_mean_the_cluster_that_runs_it():
    with bare_machine("22.05") as machine:
        machine.open_to_others(Path(FLURM), Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        ports = "slurmctld_port = 7817\nslurmd_port = 7818\nhttp_port = 0\n"
        machine.write("/mnt/alice/b.toml", f'[flurm]\nstate_dir = "b"\ncluster_name = "second"\n{ports}', "alice")
        succeeded(machine.run(f"{FLURM} start && {FLURM} start --config b.toml", "alice", timeout_s=90))

        def clusters_meant(submit: str, before: str) -> list[str]:
            asks = "; ".join(f"{each} show config" for each in (f"{FLURM} scontrol", "/usr/bin/scontrol"))
            line = f"{submit} '{before}; {{ {asks}; }} > /mnt/alice/out'; sed -n 's/^ClusterName *= //p' out"
            return succeeded(machine.run(line, "alice", timeout_s=60)).split()

        batch, step = f"{FLURM} sbatch -QW --wrap", f"{FLURM} srun --export=NONE /bin/sh -c"
        assert clusters_meant(batch, "export HOME=/mnt") == ["cluster"] * 2
        assert clusters_meant(step, "export XDG_STATE_HOME=/mnt") == ["cluster"] * 2
        for submit in (batch, f"SBATCH_EXPORT=NONE {batch}", step, f"{FLURM} run"):
            assert clusters_meant(f"FLURM_CONF=b.toml {submit}", "cd /") == ["second"] * 2, submit
        assert clusters_meant(f"FLURM_CONF=b.toml {FLURM} salloc -Q {step}", "cd /") == ["second"] * 2
        for options in ("--export=ALL,FLURM_CONF", "--export-file=/dev/null"):
            assert clusters_meant(f"FLURM_CONF=b.toml {FLURM} sbatch -QW {options} --wrap", "cd /") == ["second"] * 2
        assert clusters_meant("SLURM_CONF=$PWD/b/slurm.conf sbatch -QW --wrap", "cd /") == ["second"] * 2
        anew = f"unset FLURM_CONF; {FLURM} stop; {FLURM} start"  # the job's own, which Slurm's commands do not know
        assert clusters_meant(f"FLURM_CONF=b.toml {batch}", anew) == ["cluster", "second"]
        succeeded(machine.run(f"{FLURM} stop; {FLURM} stop --config b.toml", "alice", timeout_s=60))


@thorough_only
def test_a_step_that_has_waited_for_flurm_start_runs():
    with bare_machine("22.05") as machine:
        machine.open_to_others(Path(FLURM), Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        script = f"touch runs; until [ -e stopped ]; do sleep 0.1; done; {FLURM} srun echo launched"
        lines = [
            f"{FLURM} start; {FLURM} sbatch -o out --wrap '{script}'; until [ -e runs ]; do sleep 0.1; done",
            f"{FLURM} stop; touch stopped; until grep -q retrying out; do sleep 0.1; done",
            f"{FLURM} start; {FLURM} wait 1; {FLURM} stop",
        ]
        succeeded(machine.run("\n".join(lines), "alice", timeout_s=120))
        assert machine.read("/mnt/alice/out").endswith("launched\n")


def test_what_root_serves_tells_who_asks():
    with bare_machine("22.05") as machine:
        machine.write(f"{CLUSTER_DIR}/flurm.toml", f'[flurm]\nstate_dir = "{CLUSTER_DIR}/flurm"\n')
        succeeded(machine.run([FLURM, "start", "--config", f"{CLUSTER_DIR}/flurm.toml"]))
        conf = succeeded(machine.run([FLURM, "client-config", "--config", f"{CLUSTER_DIR}/flurm.toml"]))
        assert f"AuthInfo=socket={CLUSTER_DIR}/flurm/munge.socket.2\n" in conf
        machine.write("/etc/slurm/slurm.conf", conf)

        assert "Submitted batch job 1" in succeeded(machine.run("sbatch -o out --wrap 'id -un'", "bob"))
        assert await_output(machine, "/mnt/bob/out") == "bob\n"
        succeeded(machine.run("sbatch --begin now+1hour --wrap true", "bob"))
        assert "Access/permission denied" in machine.run("scancel 2", "alice").stderr
        succeeded(machine.run("scancel 2", "bob"))
        metrics = succeeded(machine.run([str(PROGRAMS / "python"), "-c", READ_METRICS]))
        assert "flurm_munge_served 1.0" in metrics
        assert 'flurm_munge_requests_total{result="success",type="encode"}' in metrics
        succeeded(machine.run([FLURM, "stop", "--config", f"{CLUSTER_DIR}/flurm.toml"]))
        assert "munge.socket.2" not in machine.run(f"ls {CLUSTER_DIR}/flurm").stdout


def test_a_user_who_locks_the_directory_of_the_munge_socket_keeps_no_controller_from_serving_it():
    with bare_machine("22.05") as machine:
        socket, config = "/run/munge/munge.socket.2", f"{CLUSTER_DIR}/flurm.toml"
        lines = f'state_dir = "{CLUSTER_DIR}/flurm"\nmunge_socket = "{socket}"\nembedded_node = false\n'
        machine.write(config, f"[flurm]\n{lines}")
        succeeded(machine.run("mkdir /run/munge"))
        machine.spawn(["flock", "/run/munge", "sleep", "600"], "/mnt/bob/log", user="bob")
        succeeded(machine.run("while flock -n /run/munge true; do sleep 0.05; done"))
        succeeded(machine.run([FLURM, "start", "--config", config], timeout_s=15))
        assert succeeded(machine.run(f"munge -n -S {socket}", "alice")).startswith("MUNGE:")


def test_tasks_and_terminals_are_one_command_away():
    with bare_machine("22.05") as machine:
        config = f"{CLUSTER_DIR}/flurm.toml"
        machine.write(config, f'[flurm]\nstate_dir = "{CLUSTER_DIR}/flurm"\n')
        succeeded(machine.run([FLURM, "start", "--config", config], timeout_s=30))
        env = {"SLURM_CONF": f"{CLUSTER_DIR}/flurm/slurm.conf"}

        def typed(command):
            return succeeded(machine.run(command, "alice", env=env, timeout_s=30)).split()

        assert typed("srun id -un") == ["alice"]
        assert typed("salloc -Q -n 1 sh -c 'srun id -un; echo $SLURM_JOB_ID'") == ["alice", "2"]
        shown = typed("script -qec 'srun --pty bash -c \"test -t 0 && id -un\"' /dev/null")
        assert "".join(shown).replace("^@", "").endswith("alice")  # the echo of script's end of input comes at any time
