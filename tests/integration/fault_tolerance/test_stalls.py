"""End-to-end tests of --stall-timeout and --heartbeat-file."""

import pytest

from flurm.node.processes import start_time
from tests.support.flurmd.commands import FLURM, run_command
from tests.support.hanging_file import hanging_program
from tests.thorough import thorough_only

pytestmark = thorough_only


@pytest.fixture(scope="module")
def flurm_cluster_options():
    return {"nodes": 2, "toml": "kill_wait = 1"}


def submit(cluster, directory, body, options="", **arguments):
    script = f"#!/bin/bash\n#FLURM --stall-timeout=0:04 {options}\n{body}\n"
    return cluster.submit(script, chdir=directory, output="out", **arguments)


def test_silent_job_fails_even_if_it_exits_cleanly_on_sigterm(flurm_cluster, tmp_path):
    job = submit(flurm_cluster, tmp_path, "trap 'exit 0' TERM; for i in {1..35}; do echo $i; sleep .2; done; sleep 600")
    assert job.wait(60) != 0 and job.state == "FAILED"
    progress, notice = (tmp_path / "out").read_text().split("CANCELLED")
    assert "\n35\n" in progress
    assert "DUE TO STALL: no output was written for 4 s" in notice


def test_only_the_heartbeat_file_counts_whatever_its_timestamps(flurm_cluster, tmp_path):
    body = 'for i in {1..35}; do touch -d @$i "$FLURM_HEARTBEAT_FILE"; sleep .2; done; while echo x; do sleep .2; done'
    job = submit(flurm_cluster, tmp_path, body, "--heartbeat-file=beat-%j")
    assert job.wait(60) != 0
    assert (tmp_path / f"beat-{job.id}").stat().st_mtime == 35
    assert f"{tmp_path}/beat-{job.id} was not touched" in (tmp_path / "out").read_text()


def test_stopped_ranks_are_killed_and_the_job_is_retried(flurm_cluster, tmp_path):
    rank = "trap '' TERM; echo $$ >>pids; while :; do kill -STOP $$; done"
    (tmp_path / "rank").write_text(rank)
    body = (
        f'[ "$SLURM_RESTART_COUNT" ] && exit\n{FLURM} srun sh rank &\nuntil [ -e pids ]; do echo; sleep .2; done; wait'
    )
    job = submit(flurm_cluster, tmp_path, body, "--retries=1 --retry-on=stall --retry-delay=0", nodes=2)
    assert job.wait(90) == 0
    assert [start_time(int(pid)) for pid in (tmp_path / "pids").read_text().split()] == [None, None]
    assert "DUE TO STALL" in (tmp_path / "out").read_text()


def test_suspended_time_does_not_count(flurm_cluster, tmp_path):
    job = submit(flurm_cluster, tmp_path, "until [ -e done ]; do echo; sleep .2; done")
    next(job.follow())
    run_command(flurm_cluster, "scontrol", "suspend", job.id)
    assert flurm_cluster.submit("sleep 9", chdir=tmp_path).wait(60) == 0
    (tmp_path / "done").touch()
    run_command(flurm_cluster, "scontrol", "resume", job.id)
    assert job.wait(60) == 0


def test_hung_file_does_not_block_the_step_daemon(flurm_cluster, tmp_path):
    with hanging_program(tmp_path / "beat"):
        assert submit(flurm_cluster, tmp_path, "sleep 600", "--heartbeat-file=beat").wait(40) != 0
    assert "beat could not be examined" in (tmp_path / "out").read_text()
