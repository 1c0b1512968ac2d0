"""End-to-end tests of the time limits that nodes enforce. The shortest limit is a minute, so they are slow."""

import subprocess

import flurm.testing
from flurm.node.processes import start_time
from tests.support.flurmd.commands import FLURM, run_command
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = thorough_only

NO_HEARTBEATS = "heartbeat_interval = 600000\nheartbeat_timeout = 1800000"


def node_log(cluster):
    return (cluster.config.parent / "n1.log").read_text()


def test_nodes_end_overdue_jobs_while_the_controller_is_down(tmp_path):
    pids, rank = tmp_path / "pids", "echo $$ >>pids; exec sleep 600"
    pids.touch()
    with flurm.testing.cluster(nodes=2, toml="heartbeat_interval = 2000") as cluster:
        extended, suspended = (
            cluster.submit("echo $$; sleep 600", chdir=tmp_path, time="1:00", nodelist="n1") for _ in range(2)
        )
        survivors = [int(next(job.follow())) for job in (extended, suspended)]
        run_command(cluster, "scontrol", "suspend", suspended.id)
        run_command(cluster, "scontrol", "update", f"JobId={extended.id}", "TimeLimit=10")
        wait_until(lambda: "received a job's time limit" in node_log(cluster))
        overdue = cluster.submit(f"{FLURM} srun sh -c '{rank}'", chdir=tmp_path, time="1:00", nodes=2, output="out")
        wait_until(lambda: len(pids.read_text().split()) == 2, 40)
        run_command(cluster, "stop")
        wait_until(lambda: not any(start_time(int(pid)) for pid in pids.read_text().split()), 180)
        assert "DUE TO TIME LIMIT" in (tmp_path / "out").read_text()
        assert all(map(start_time, survivors))
        with subprocess.Popen([FLURM, "foreground"], stderr=subprocess.DEVNULL) as controller:
            try:
                overdue.wait(120)
                assert (overdue.state, extended.state, suspended.state) == ("TIMEOUT", "RUNNING", "SUSPENDED")
            finally:
                controller.terminate()


def test_new_time_limit_reaches_the_node_without_a_heartbeat(tmp_path):
    with flurm.testing.cluster(toml=NO_HEARTBEATS) as cluster:
        job = cluster.submit("echo; sleep 600", chdir=tmp_path, time="10:00")
        next(job.follow())
        run_command(cluster, "scontrol", "update", f"JobId={job.id}", "TimeLimit=5")
        wait_until(lambda: "received a job's time limit" in node_log(cluster))


def test_node_that_missed_an_extension_asks_the_controller(tmp_path):
    with flurm.testing.cluster(toml=NO_HEARTBEATS) as cluster:
        job = cluster.submit("echo; until [ -e done ]; do sleep 1; done", chdir=tmp_path, time="1:00")
        next(job.follow())
        run_command(cluster, "scontrol", "update", f"PartitionName={job.info().partition}", "OverTimeLimit=10")
        wait_until(lambda: "checked the time limit of an overdue job" in node_log(cluster), 180)
        (tmp_path / "done").touch()
        assert job.wait(60) == 0
