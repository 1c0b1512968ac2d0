"""End-to-end tests of node avoidance, quarantine and the built-in health checks."""

import errno
import shutil

import pytest

from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import encode_request
from protocol.messages import ForwardData
from protocol.node_health import HealthReport
from tests.support.controller.multi_user import ALICE, client_of, shared_controller
from tests.support.faults.daemons import RpcRejectedError
from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import start_real_slurmd, wait_for_node_state
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import NODES, slurm_conf
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = thorough_only

TIMEOUT_S = 100
FLURM = f"/usr/bin/env FLURM_CONF={CLUSTER_DIR}/flurm.toml {PROGRAMS}/flurm"
FAILS_ON_N1 = "[ $SLURMD_NODENAME = n1 ] && exit 3; sleep 1"
SETTINGS = "quarantine = true\nquarantine_check_interval = 1\nquarantine_min_free_space = 1\n"
HEALTH_SETTINGS = SETTINGS + 'quarantine_hold_time = 1\nquarantine_check_mounts = ["/mnt/data"]\n'
MOUNT_DATA = "mkdir -p /mnt/data && mount -t tmpfs -o size=4m tmpfs /mnt/data"


@pytest.fixture
def box():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with Sandbox() as sandbox:
        yield sandbox


def start_four_nodes(box, settings=SETTINGS):
    conf = slurm_conf().replace("CPUs=2 Sockets=1 CoresPerSocket=2", "CPUs=1 Sockets=1 CoresPerSocket=1")
    start_flurm(box, conf, settings=settings)
    for node in NODES:
        wait_for_node_state(box, node, timeout_s=TIMEOUT_S)


def run(box, command, user="root"):
    result = box.run(command, user, cwd=f"/mnt/{user}", timeout_s=TIMEOUT_S)
    assert result.exit == 0, result
    return result.stdout.strip()


def run_array(box, user, tasks, body):
    """Run an array with two retries, and return the final states and the node of each run."""
    box.write("/mnt/job", f"#!/bin/sh\n#FLURM --retries=2\necho $SLURMD_NODENAME >> runs\n{body}\n", mode=0o755)
    job_id = run(box, f"rm -f runs; sbatch --parsable --array=1-{tasks} /mnt/job", user)
    run(box, f'while [ -n "$(squeue -h -j {job_id})" ]; do sleep 0.5; done')
    return run(box, f"squeue -h -t all -j {job_id} -o %T").split(), run(box, "cat runs", user).split()


def drained(box):
    return dict(line.split(" ", 1) for line in run(box, "sinfo -h -N -t drain -o '%N %E'").splitlines())


def test_array_completes_beside_a_bad_node_and_a_second_user_drains_it(box):
    start_four_nodes(box)
    states, runs = run_array(box, "alice", 40, FAILS_ON_N1)
    assert states == ["COMPLETED"] * 40
    assert 1 <= runs.count("n1") == len(runs) - 40 <= 6
    assert drained(box) == {}

    assert run_array(box, "bob", 4, FAILS_ON_N1)[0] == ["COMPLETED"] * 4
    reason = wait_until(lambda: drained(box), TIMEOUT_S)["n1"]
    assert reason.endswith("runs of 2 users failed here but succeed elsewhere (exit code 3)")

    run(box, f"{FLURM} resume n1")
    assert "n1" in run_array(box, "alice", 4, "true")[1]
    assert drained(box) == {}


def test_user_whose_jobs_always_fail_drains_no_node(box):
    start_four_nodes(box)
    states, runs = run_array(box, "alice", 12, "exit 1")
    assert (states, len(runs)) == (["FAILED"] * 12, 36)
    assert sorted(run_array(box, "bob", 4, "sleep 2")[1]) == [*NODES]
    assert drained(box) == {}


def test_why_explains_the_wait_of_a_retry(box):
    start_four_nodes(box, settings="")
    run(box, "sbatch -N3 -x n1 --wrap 'sleep 600'")
    box.write("/mnt/job", "#!/bin/sh\n#FLURM --retries=1 --retry-delay=0\nexit 3\n")
    job_id = run(box, "sbatch --parsable /mnt/job")
    wait_until(lambda: "waiting for other nodes: it avoids n1" in run(box, f"{FLURM} why {job_id}"), 50)


def test_evidence_and_quarantine_survive_leader_changes():
    if reason := ha_skip_reason():
        pytest.skip(reason)
    with HaCluster(
        http_port=9090, quarantine=True, quarantine_check_interval=1, quarantine_min_free_space=1
    ) as cluster:

        def replace_leader():
            cluster.kill(old := cluster.wait_for_leader())
            new = cluster.wait_for_leader(tuple({*cluster.members} - {old}), other_than=old)
            cluster.start(old)
            return new

        def has_gauge(name, line):
            url = f"http://{cluster.addresses[name]}:9090/metrics"
            return line in cluster.command(f"curl -s --noproxy '*' {url}").splitlines()

        box = cluster.sandbox
        wait_until(lambda: has_gauge(cluster.wait_for_leader(), "flurm_nodes_quarantine_limit 1.0"), TIMEOUT_S)
        assert run_array(box, "alice", 6, FAILS_ON_N1)[0] == ["COMPLETED"] * 6
        replace_leader()
        assert drained(box) == {}
        run_array(box, "bob", 4, FAILS_ON_N1)
        reasons = wait_until(lambda: drained(box), TIMEOUT_S)
        leader = replace_leader()
        assert drained(box) == reasons and "2 users" in reasons["n1"]
        assert has_gauge(leader, "flurm_nodes_quarantined 1.0")


def test_failed_health_checks_drain_up_to_the_cap_and_nodes_return(box):
    run(box, MOUNT_DATA)
    start_four_nodes(box, HEALTH_SETTINGS + 'quarantine_max_fraction = 0.5\nquarantine_check_disks = ["/mnt/data"]\n')
    run(box, "scontrol update nodename=n4 state=drain reason=repair")
    for fault, repair, problem in (
        ("umount -l /mnt/data", MOUNT_DATA, "mount /mnt/data: not mounted"),
        ("fallocate -l 4m /mnt/data/big", "rm /mnt/data/big", "disk /mnt/data: 0 MiB free, 1 MiB required"),
    ):
        run(box, fault)
        wait_until(lambda: len(drained(box)) >= 3, TIMEOUT_S)
        [spared] = {*NODES} - drained(box).keys()
        assert box.run(f"{FLURM} nodes check --report -N {spared}").stdout.strip() == problem
        assert sorted(drained(box).values()) == [f"Quarantine: health check failed: {problem}"] * 2 + ["repair"]
        run(box, repair)
        wait_until(lambda: drained(box) == {"n4": "repair"}, TIMEOUT_S)


def test_checks_run_as_health_check_program_of_slurmd(box):
    if not shutil.which("slurmd"):
        pytest.skip("slurmd is not installed")
    box.write("/mnt/health", f"#!/bin/sh\nexec {FLURM} nodes check --report\n", mode=0o755)
    conf = slurm_conf() + "HealthCheckProgram=/mnt/health\nHealthCheckInterval=3\n"
    start_flurm(box, conf, nodes=(), settings=HEALTH_SETTINGS)
    start_real_slurmd(box, "n3", conf)
    wait_for_node_state(box, "n3", "drained", TIMEOUT_S)
    assert drained(box) == {"n3": "Quarantine: health check failed: mount /mnt/data: No such file or directory"}
    run(box, MOUNT_DATA)
    wait_for_node_state(box, "n3", "idle", TIMEOUT_S)


def test_controller_refuses_health_reports_of_users_and_invalid_ones(tmp_path):
    with shared_controller(tmp_path, "quarantine = true\n") as application:
        for uid, request, code in (
            (ALICE, encode_request(HealthReport("n1", ("bad",))), Errno.ESLURM_USER_ID_MISSING),
            (ALICE, encode_request(HealthReport("n1")), Errno.ESLURM_USER_ID_MISSING),
            (0, encode_request(HealthReport("unknown", ())), Errno.ESLURM_INVALID_NODE_NAME),
        ):
            with pytest.raises(RpcRejectedError) as refusal:
                client_of(application, uid).request(MessageType.REQUEST_FORWARD_DATA, request)
            assert refusal.value.code == code
        malformed = ForwardData("/dev/null/flurm-health", 2, b"[]")
        reply = client_of(application, 0).request(MessageType.REQUEST_FORWARD_DATA, malformed)
        assert reply.return_code == errno.EBADMSG
