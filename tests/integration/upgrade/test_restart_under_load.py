"""Controllers and node daemons restart in place while Slurm's own commands and HTTP clients use the cluster."""

import contextlib
import itertools
import json
import sys

import pytest

import flurm
from flurm.core.versions import NEWEST_VERSION
from tests.support.faults.ha_cluster import BIN_DIR, NODES, HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.upgrade.next_release import CHANGED_RECORD, MOVED_MODULES, NEXT_MACHINE_VERSION, make_release
from tests.thorough import thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason())),
    pytest.mark.timeout(900),
    thorough_only,
]

SLURM_CLIENTS = (
    "sbatch --parsable -o /dev/null --mem=10 --wrap 'echo $SLURM_JOB_ID >> ran' >> acknowledged; sleep 0.4",
    "sbatch --parsable --hold --wrap true >> held",
    "squeue > /dev/null",
    "sinfo > /dev/null",
)
HTTP_CLIENT = """
import http.client, os, sys, time
while not os.path.exists("stop"):
    connection = http.client.HTTPConnection(sys.argv[1], 9090, timeout=120)
    connection.request("GET", "/metrics")
    assert b"flurm_build_info" in connection.getresponse().read()
    connection.close()
    time.sleep(0.3)
"""
LONG_JOB = (
    "sbatch --parsable --wait -N2 --mem=10 -o long.out --wrap "
    "\"srun sh -c 'echo before; until test -e stop; do sleep 0.3; done; echo after' && srun echo next\" > long"
)


def words(cluster, name):
    return cluster.sandbox.read(f"{CLUSTER_DIR}/{name}").split()


@contextlib.contextmanager
def continuous_load(cluster):
    """Run clients and a job with steps during the block, then check that no request failed and each job ran once."""
    log = f"{CLUSTER_DIR}/clients.out.log"
    clients = [cluster.sandbox.spawn(["bash", "-c", LONG_JOB], log)]
    cluster.wait_until("the step runs", lambda: words(cluster, "long.out").count("before") == 2)
    commands = [["bash", "-ec", f"until test -e stop; do {line}; sleep 0.2; done"] for line in SLURM_CLIENTS]
    commands += [[sys.executable, "-c", HTTP_CLIENT, cluster.addresses[name]] for name in cluster.members]
    clients += [cluster.sandbox.spawn(command, log) for command in commands]
    cluster.wait_until("jobs run", lambda: words(cluster, "ran"))
    yield
    cluster.sandbox.write(f"{CLUSTER_DIR}/stop", "")
    assert [client.wait(180) for client in clients] == [0] * len(clients), cluster.logs()
    acknowledged = words(cluster, "acknowledged")
    cluster.wait_until("all jobs have run", lambda: set(acknowledged) <= set(words(cluster, "ran")), 180)
    assert sorted(words(cluster, "ran")) == sorted(acknowledged)
    submitted = [*acknowledged, *words(cluster, "held"), *words(cluster, "long")]
    assert sorted(cluster.job_ids()) == sorted(map(int, submitted))
    assert words(cluster, "long.out") == ["before", "before", "after", "after", "next", "next"]


def upgrade(cluster, arguments, name="c1", status=0):
    command = f"{BIN_DIR / 'flurm'} upgrade {arguments} --config {cluster.config_path(name)}"
    result = cluster.sandbox.run(command, timeout_s=600)
    print(output := result.stdout + result.stderr)
    assert result.exit == status, cluster.logs()
    return output


def releases(cluster):
    return {row["release"] for row in cluster.status("c1")["members"]}


@pytest.mark.parametrize("members", [("c1",), ("c1", "c2", "c3")], ids=["one", "three"])
def test_upgrade_with_changed_record_and_moved_module_fails_no_request(tmp_path, members):
    release = make_release(tmp_path, "9.0", CHANGED_RECORD, NEXT_MACHINE_VERSION, moved=MOVED_MODULES)
    scope = "--cluster" if len(members) > 1 else ""
    with HaCluster(members, http_port=9090, min_job_age=3600, read_replica="always") as cluster:
        pids = {name: cluster.pid_of(name) for name in cluster.daemons}
        with continuous_load(cluster):
            output = upgrade(cluster, f"{scope} {release}")
            assert output.count("release 9.0 is running (restart in place)") == len(members)
            for name in NODES:
                assert "release 9.0 is running (restart in place)" in upgrade(cluster, f"--node {release}", name)
        assert {name: cluster.pid_of(name) for name in cluster.daemons} == pids
        cluster.wait_until("the version is active", lambda: cluster.status("c1")["machine_version"] > NEWEST_VERSION)
        rows = json.loads(cluster.flurm(f"versions --node --json --config {cluster.config_path('n1')}"))
        assert [(row["state"], row["version"]) for row in rows] == [("runs", "9.0"), ("before", flurm.__version__)]
        assert "this release supports only versions" in upgrade(cluster, f"{scope} --rollback", status=1)
        cluster.wait_until("all controllers still run the new release", lambda: releases(cluster) == {"9.0"})


def replica_pid(cluster, name):
    """Wait until a controller's read replica serves, and return its PID inside the sandbox."""
    source = "system.find('flurm_read_replica').state.pid if system.env.read_replica.is_ready else 0"
    return cluster.wait_until("the read replica serves", lambda: cluster.evaluate(name, source))


def test_hot_upgrade_and_rollback_replace_the_read_replica_and_fail_no_request(tmp_path):
    edit = {"flurm/bridge/info/jobs.py": (("\ndef job_info(", "\nUPGRADED = True\n\n\ndef job_info("),)}
    release = make_release(tmp_path, "9.0", edit)
    with HaCluster(("c1",), http_port=9090, min_job_age=3600, read_replica="always") as cluster:
        with continuous_load(cluster):
            for arguments in (release, "--rollback"):
                before = replica_pid(cluster, "c1")
                assert "restart in place" not in upgrade(cluster, arguments)
                cluster.wait_until("a new replica serves", lambda: replica_pid(cluster, "c1") != before)  # noqa: B023
        assert recorded_jobs(cluster) == sorted(cluster.job_ids())


def recorded_jobs(cluster):
    ids = ",".join(map(str, cluster.job_ids()))  # Otherwise sacct omits held jobs.
    sacct = f"FLURM_CONF={cluster.config_path('c1')} {BIN_DIR}/flurm sacct"
    result = cluster.sandbox.run(f"{sacct} -XnP -o JobIDRaw -j {ids}")
    assert result.exit == 0, result.stderr + cluster.logs()
    return sorted(map(int, result.stdout.split()))


def test_killed_and_frozen_read_replicas_lose_nothing_and_cause_no_election():
    with HaCluster(http_port=9090, min_job_age=3600, read_replica="always") as cluster:
        leader, term = cluster.wait_for_leader(), cluster.status("c1")["term"]
        with continuous_load(cluster):
            for name, signal in itertools.product(cluster.members, ("KILL", "STOP")):
                before = replica_pid(cluster, name)
                cluster.command(f"kill -{signal} {before}")
                cluster.wait_until("a new replica serves", lambda: replica_pid(cluster, name) != before)  # noqa: B023
        assert (cluster.wait_for_leader(), cluster.status("c1")["term"]) == (leader, term)
        assert recorded_jobs(cluster) == sorted(cluster.job_ids())


def test_unhealthy_last_controller_rolls_all_back_without_activating_the_machine_version(tmp_path):
    # The third controller to start this release replicates the log and serves clients, but is never healthy.
    is_third = (
        f"import os\nos.makedirs(_DIRECTORY := '{CLUSTER_DIR}/started', exist_ok=True)\n"
        "from flurm.upgrade.handover import received\n"
        "if received: open(f'{_DIRECTORY}/{os.getpid()}', 'w').close()\n"
        "REQUIRED_PROCESSES += ('absent',) * (len(os.listdir(_DIRECTORY)) == 3)\n"
    )
    fault = {"actors/health_checker.py": (("EMPTY_COUNTS = ", f"{is_third}EMPTY_COUNTS = "),)}
    release = make_release(tmp_path, "9.0", CHANGED_RECORD, NEXT_MACHINE_VERSION, fault)
    with HaCluster(http_port=9090, min_job_age=3600) as cluster:
        with continuous_load(cluster):
            output = upgrade(cluster, f"--cluster --timeout 20 {release}", status=1)
        assert "did not come up: the controller is unhealthy" in output
        assert output.count("is running again (restart in place)") == 2
        cluster.wait_until("all controllers are back", lambda: releases(cluster) == {flurm.__version__})
        assert cluster.status("c1")["machine_version"] == NEWEST_VERSION
