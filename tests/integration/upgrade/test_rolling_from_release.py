"""Three controllers of the real release 0.5.0 are upgraded one at a time. Older ones must all be stopped."""

import contextlib
import re
import shlex
import signal
from pathlib import Path

import pytest

from flurm.core import versions
from tests.support.faults.daemons import ControlConnection
from tests.support.faults.ha_cluster import BIN_DIR, NODES, HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.upgrade.releases import (
    CURRENT_SOURCE,
    RELEASE_0_4_0,
    RELEASE_0_5_0,
    pythonpath_prefix,
    unpack_release,
)
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))]

STARTS = "/mnt/root/starts"
STEP = f'echo "step $SLURM_JOB_ID" >> {STARTS}; until [ -e "$1" ]; do sleep 0.2; done'
JOB = f'#!/bin/sh\necho "job $SLURM_JOB_ID" >> {STARTS}\nsrun -n1 sh /mnt/root/step.sh "$1" && exit "$2"\n'


class UpgradingCluster(HaCluster):
    """A cluster in which every daemon runs the release in `old` until it is upgraded."""

    def __init__(self, old: Path) -> None:
        self.source_dirs = dict.fromkeys(("c1", "c2", "c3", *NODES), old)
        self.submitted = 0
        self.results: dict[int, str] = {}
        """The expected state and exit code of each job that runs."""
        super().__init__(raft_election_timeout=[1500, 3000])
        self.sandbox.write("/mnt/root/step.sh", STEP)
        self.sandbox.write("/mnt/root/job.sh", JOB)

    def command_prefix(self, name):
        return list(pythonpath_prefix(self.source_dirs[name]))

    def start_node(self, name):
        args = [*self.command_prefix(name), str(BIN_DIR / "flurmd"), "--foreground", "--config", self.config_path(name)]
        self.daemons[name] = self.sandbox.spawn(args, f"{CLUSTER_DIR}/{name}.out.log")

    def restart(self, name, source_dir=CURRENT_SOURCE):
        self.kill(name, signal.SIGTERM)
        self.source_dirs[name] = source_dir
        if name in NODES:
            self.start_node(name)
        else:
            self.start(name)
            self.wait_until(f"{name} serves", lambda: self.is_serving(name))

    def transfer_command(self, name, through):
        program = f"{shlex.join(self.command_prefix(through))} {BIN_DIR}/flurm"
        return f"{program} cluster transfer-leadership {name} --config {self.config_path(through)}"

    def make_leader(self, name):
        transfer = self.transfer_command(name, name)
        self.wait_until(f"{name} leads", lambda: self.sandbox.run(transfer) and self.wait_for_leader() == name)

    def submit(self, options="", gate_path="/", exit_code=0):
        self.submitted += 1
        sbatch = f"cd /mnt/root; sbatch --parsable --mem=50 {options} job.sh {gate_path} {exit_code}"
        assert self.command(sbatch) == str(self.submitted), self.logs()
        self.results[self.submitted] = f"FAILED|{exit_code}:0" if exit_code else "COMPLETED|0:0"
        return self.submitted

    def sacct(self, options):
        return self.command(f"FLURM_CONF={self.config_path('c1')} {BIN_DIR}/flurm sacct -nP -S 2020-01-01 {options}")

    def history(self):
        return set(self.sacct("-D -o jobid,state,exitcode,submit,start,end,nodelist").splitlines())

    def live_state(self):
        queries = "squeue -h -o '%i %T %N %V %E'", "squeue -hs -o '%i %N %S'", "sinfo -h -o '%P %l'"
        return [sorted(self.command(query).splitlines()) for query in queries]

    def run_short_jobs(self):
        assert self.sandbox.run("sbatch -p missing --wrap true").exit == 1
        ids = f"{self.submit()},{self.submit(exit_code=3)}"
        self.wait_until("the short jobs end", lambda: not self.command(f"squeue -h -j {ids}"))

    def metric(self, name, metric):
        with contextlib.closing(
            ControlConnection(self.sandbox.host_path(f"{CLUSTER_DIR}/{name}/state/flurm.sock"))
        ) as control:
            control.request("GET", "/metrics")
            return float(re.search(rf"^{metric} (.*)", control.getresponse().read().decode(), re.M)[1])

    def wait_for_digest_comparison(self, name):
        index = self.metric(name, "flurm_consensus_commits_total")
        self.wait_until(f"{name} compares digests", lambda: self.metric(name, "flurm_state_compared_index") >= index)


@pytest.mark.timeout(900)
@thorough_only
def test_rolling_upgrade_keeps_state_and_history_and_starts_no_job_twice(tmp_path):
    old, old_version, newest = unpack_release(tmp_path, RELEASE_0_5_0), 9, versions.NEWEST_VERSION
    with UpgradingCluster(old) as cluster:
        long_jobs = [cluster.submit(f"-w {node}", gate_path="/mnt/root/end") for node in NODES]
        cluster.submit(f"-d afterok:{long_jobs[0]}")
        cluster.command("scontrol update partitionname=debug maxtime=77")
        cluster.wait_until("the steps run", lambda: cluster.sandbox.read(STARTS).count("step") == len(long_jobs))
        cluster.run_short_jobs()
        cluster.wait_until("the history is complete", lambda: len(cluster.history()) >= 12)
        state, history = cluster.live_state(), cluster.history()
        assert (len(state[0]), state[2]) == (3, ["debug* 1:17:00"])

        def check_with_leader(leader, version):
            cluster.make_leader(leader)
            cluster.wait_until("the version is active", lambda: cluster.status(leader)["machine_version"] == version)
            cluster.run_short_jobs()
            assert cluster.live_state() == state
            current = cluster.history()
            assert history <= current
            history.update(current)

        cluster.restart("c1")
        check_with_leader("c1", old_version)
        cluster.restart("c1", old)  # A downgrade is possible until the new version is active.
        cluster.restart("c2")
        cluster.restart("n1")
        check_with_leader("c1", old_version)
        cluster.restart("c1")
        check_with_leader("c2", old_version)
        cluster.wait_for_digest_comparison("c1")
        check_with_leader("c3", old_version)
        cluster.restart("c3")
        check_with_leader("c3", newest)
        cluster.restart("n2")
        check_with_leader("c1", newest)

        cluster.command("touch /mnt/root/end")
        cluster.wait_until("all jobs end", lambda: not cluster.command("squeue -h"))
        results = [f"{job_id}|{result}" for job_id, result in cluster.results.items()]
        assert cluster.sacct("-DX -o jobid,state,exitcode").splitlines() == results
        starts = [f"{kind} {job_id}" for job_id in cluster.results for kind in ("job", "step")]
        assert sorted(cluster.sandbox.read(STARTS).splitlines()) == sorted(starts)
        for name in cluster.members:
            cluster.wait_for_digest_comparison(name)
            problems = "flurm_state_diverged", "flurm_state_disputed", "flurm_state_repairs_total"
            assert [cluster.metric(name, metric) for metric in problems] == [0, 0, 0]


@thorough_only
@pytest.mark.timeout(600)
def test_controller_refuses_clients_beside_older_ones_and_serves_once_a_majority_is_restarted(tmp_path):
    with UpgradingCluster(unpack_release(tmp_path, RELEASE_0_4_0)) as cluster:
        held = cluster.submit("-H")
        cluster.make_leader("c2")
        cluster.kill("c1", signal.SIGTERM)
        cluster.source_dirs["c1"] = CURRENT_SOURCE
        cluster.start("c1")
        status = f"{BIN_DIR}/flurm status --config {cluster.config_path('c1')}"
        cluster.wait_until("c1 says why", lambda: versions.OLD_PEERS_ADVICE in cluster.sandbox.run(status).stdout)
        cluster.command(f"{cluster.transfer_command('c1', 'c2')} || true")
        cluster.wait_until("c1 logs why", lambda: versions.OLD_PEERS_ADVICE in cluster.logs())
        cluster.wait_for_leader(("c2", "c3"), other_than="c1")
        cluster.run_short_jobs()
        assert not cluster.is_serving("c1")

        for name in ("c2", "c3", *NODES):
            cluster.kill(name, signal.SIGTERM)
        cluster.source_dirs = dict.fromkeys(cluster.source_dirs, CURRENT_SOURCE)
        cluster.start("c2")
        for name in NODES:
            cluster.start_node(name)
        cluster.wait_until("c1 serves", lambda: cluster.is_serving("c1"))
        cluster.run_short_jobs()
        assert cluster.command("squeue -h -o %i") == str(held)
        assert cluster.status("c1")["machine_version"] == versions.OLDEST_LIVE_VERSION  # c3 might run 0.5.0.
