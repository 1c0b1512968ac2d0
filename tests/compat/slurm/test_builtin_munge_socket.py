"""Slurm's clients on a host without munged, which get credentials from FLURM's MUNGE socket."""

import os
import sys
from pathlib import Path

import pytest

import flurm
from tests.support.slurm.auth_sandboxes import (
    checked_stdout,
    sandbox_without_munge,
    wait_for_output,
)
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import THOROUGH, thorough_only

FLURM = str(PROGRAMS / "flurm")
READ_METRICS = "import urllib.request as r; print(r.urlopen('http://localhost:9090/metrics').read().decode())"
RELEASES = ["22.05"]
if THOROUGH:
    RELEASES.append(pytest.param("24.11", marks=pytest.mark.trixie))
pytestmark = pytest.mark.slurm


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_unprivileged_user_starts_flurm_and_uses_slurm_clients(release):
    with sandbox_without_munge(release) as sandbox:
        sandbox.expose_paths(Path(FLURM), Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        assert sandbox.run("ls /run/munge /etc/munge/munge.key").stdout == ""
        checked_stdout(sandbox.run([FLURM, "start"], user="alice"))
        sandbox.write(
            "/mnt/alice/slurm.conf", checked_stdout(sandbox.run([FLURM, "client-config"], user="alice")), "alice"
        )

        def client(command: str) -> str:
            return checked_stdout(
                sandbox.run(f"export SLURM_CONF=~/slurm.conf; {command}", "alice", foreign=release != "22.05")
            )

        assert "Submitted batch job 1" in client("sbatch -o out --wrap 'id -un'")
        assert wait_for_output(sandbox, "/mnt/alice/out") == "alice\n"
        client("sbatch --wait --wrap true")
        assert client("squeue -h -t all -S i -o '%i %u %T'").splitlines() == ["1 alice COMPLETED", "2 alice COMPLETED"]
        assert client("sacct -nPX -S now-1hour -o jobid,user,state") == "1|alice|COMPLETED\n2|alice|COMPLETED\n"
        assert sandbox.run([FLURM, "stop"], user="alice").exit == 0


@thorough_only
def test_commands_in_job_connect_to_the_jobs_cluster():
    with sandbox_without_munge("22.05") as sandbox:
        sandbox.expose_paths(Path(FLURM), Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        ports = "slurmctld_port = 7817\nslurmd_port = 7818\nhttp_port = 0\n"
        sandbox.write("/mnt/alice/b.toml", f'[flurm]\nstate_dir = "b"\ncluster_name = "second"\n{ports}', "alice")
        checked_stdout(sandbox.run(f"{FLURM} start && {FLURM} start --config b.toml", "alice", timeout_s=90))

        def cluster_names_in_job(submit: str, setup: str) -> list[str]:
            queries = "; ".join(f"{scontrol} show config" for scontrol in (f"{FLURM} scontrol", "/usr/bin/scontrol"))
            line = f"{submit} '{setup}; {{ {queries}; }} > /mnt/alice/out'; sed -n 's/^ClusterName *= //p' out"
            return checked_stdout(sandbox.run(line, "alice", timeout_s=60)).split()

        batch, step = f"{FLURM} sbatch -QW --wrap", f"{FLURM} srun --export=NONE /bin/sh -c"
        assert cluster_names_in_job(batch, "export HOME=/mnt") == ["cluster"] * 2
        assert cluster_names_in_job(step, "export XDG_STATE_HOME=/mnt") == ["cluster"] * 2
        for submit in (batch, f"SBATCH_EXPORT=NONE {batch}", step, f"{FLURM} run"):
            assert cluster_names_in_job(f"FLURM_CONF=b.toml {submit}", "cd /") == ["second"] * 2, submit
        assert cluster_names_in_job(f"FLURM_CONF=b.toml {FLURM} salloc -Q {step}", "cd /") == ["second"] * 2
        for options in ("--export=ALL,FLURM_CONF", "--export-file=/dev/null"):
            assert (
                cluster_names_in_job(f"FLURM_CONF=b.toml {FLURM} sbatch -QW {options} --wrap", "cd /") == ["second"] * 2
            )
        assert cluster_names_in_job("SLURM_CONF=$PWD/b/slurm.conf sbatch -QW --wrap", "cd /") == ["second"] * 2
        # FLURM's commands then use the cluster that the job started; Slurm's commands do not know about it.
        restart = f"unset FLURM_CONF; {FLURM} stop; {FLURM} start"
        assert cluster_names_in_job(f"FLURM_CONF=b.toml {batch}", restart) == ["cluster", "second"]
        checked_stdout(sandbox.run(f"{FLURM} stop; {FLURM} stop --config b.toml", "alice", timeout_s=60))


@thorough_only
def test_step_waiting_for_stopped_controller_runs_after_restart():
    with sandbox_without_munge("22.05") as sandbox:
        sandbox.expose_paths(Path(FLURM), Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        script = f"touch runs; until [ -e stopped ]; do sleep 0.1; done; {FLURM} srun echo launched"
        lines = [
            f"{FLURM} start; {FLURM} sbatch -o out --wrap '{script}'; until [ -e runs ]; do sleep 0.1; done",
            f"{FLURM} stop; touch stopped; until grep -q retrying out; do sleep 0.1; done",
            f"{FLURM} start; {FLURM} wait 1; {FLURM} stop",
        ]
        checked_stdout(sandbox.run("\n".join(lines), "alice", timeout_s=120))
        assert sandbox.read("/mnt/alice/out").endswith("launched\n")


def test_root_munge_socket_identifies_calling_user():
    with sandbox_without_munge("22.05") as sandbox:
        sandbox.write(f"{CLUSTER_DIR}/flurm.toml", f'[flurm]\nstate_dir = "{CLUSTER_DIR}/flurm"\n')
        checked_stdout(sandbox.run([FLURM, "start", "--config", f"{CLUSTER_DIR}/flurm.toml"]))
        conf = checked_stdout(sandbox.run([FLURM, "client-config", "--config", f"{CLUSTER_DIR}/flurm.toml"]))
        assert f"AuthInfo=socket={CLUSTER_DIR}/flurm/munge.socket.2\n" in conf
        sandbox.write("/etc/slurm/slurm.conf", conf)

        assert "Submitted batch job 1" in checked_stdout(sandbox.run("sbatch -o out --wrap 'id -un'", "bob"))
        assert wait_for_output(sandbox, "/mnt/bob/out") == "bob\n"
        checked_stdout(sandbox.run("sbatch --begin now+1hour --wrap true", "bob"))
        assert "Access/permission denied" in sandbox.run("scancel 2", "alice").stderr
        checked_stdout(sandbox.run("scancel 2", "bob"))
        metrics = checked_stdout(sandbox.run([str(PROGRAMS / "python"), "-c", READ_METRICS]))
        assert "flurm_munge_served 1.0" in metrics
        assert 'flurm_munge_requests_total{result="success",type="encode"}' in metrics
        checked_stdout(sandbox.run([FLURM, "stop", "--config", f"{CLUSTER_DIR}/flurm.toml"]))
        assert "munge.socket.2" not in sandbox.run(f"ls {CLUSTER_DIR}/flurm").stdout


def test_user_lock_on_munge_directory_does_not_block_controller():
    with sandbox_without_munge("22.05") as sandbox:
        socket, config = "/run/munge/munge.socket.2", f"{CLUSTER_DIR}/flurm.toml"
        lines = f'state_dir = "{CLUSTER_DIR}/flurm"\nmunge_socket = "{socket}"\nembedded_node = false\n'
        sandbox.write(config, f"[flurm]\n{lines}")
        checked_stdout(sandbox.run("mkdir /run/munge"))
        sandbox.spawn(["flock", "/run/munge", "sleep", "600"], "/mnt/bob/log", user="bob")
        checked_stdout(sandbox.run("while flock -n /run/munge true; do sleep 0.05; done"))
        checked_stdout(sandbox.run([FLURM, "start", "--config", config], timeout_s=15))
        assert checked_stdout(sandbox.run(f"munge -n -S {socket}", "alice")).startswith("MUNGE:")


@thorough_only
def test_srun_salloc_and_pty_work_after_flurm_start():
    with sandbox_without_munge("22.05") as sandbox:
        config = f"{CLUSTER_DIR}/flurm.toml"
        sandbox.write(config, f'[flurm]\nstate_dir = "{CLUSTER_DIR}/flurm"\n')
        checked_stdout(sandbox.run([FLURM, "start", "--config", config], timeout_s=30))
        env = {"SLURM_CONF": f"{CLUSTER_DIR}/flurm/slurm.conf"}

        def run_as_alice(command):
            return checked_stdout(sandbox.run(command, "alice", env=env, timeout_s=30)).split()

        assert run_as_alice("srun id -un") == ["alice"]
        assert run_as_alice("salloc -Q -n 1 sh -c 'srun id -un; echo $SLURM_JOB_ID'") == ["alice", "2"]
        output = run_as_alice("script -qec 'srun --pty bash -c \"test -t 0 && id -un\"' /dev/null")
        # `script` may echo its end-of-input character at any point.
        assert "".join(output).replace("^@", "").endswith("alice")
