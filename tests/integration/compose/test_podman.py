"""deploy/compose under the real Docker Compose and Podman: the cluster, and a worker on a second machine.

The tests share both machines and run in the order of the manual: first the cluster alone, then opened to workers.
"""

import json
import os
import re
import shlex
import shutil
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.support.deploy import images, podman
from tests.support.deploy.podman import PodmanHost
from tests.support.hosts.network import TIMEOUT_S, Network
from tests.support.node.cgroup_tree import create_cgroup, remove_cgroup
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [
    thorough_only,
    pytest.mark.skipif(podman.skip_reason() is not None, reason=podman.skip_reason() or ""),
    pytest.mark.timeout(1800),
]

UP = "docker compose up --detach --wait"
ARCH = os.uname().machine


@dataclass
class Site:
    network: Network
    server: PodmanHost
    nas: PodmanHost

    def as_user(self, command: str) -> str:
        return self.server.exec_in("login", command, "user")

    def show_node(self, name: str, columns: str) -> str:
        return self.as_user(f"sinfo -hN -p batch -n {name} -o '{columns}'").strip()

    def scraped_leaders(self) -> list[str]:
        reply = self.server.check("curl -sS 127.0.0.1:9099/api/v1/query -d query=flurm_consensus_is_leader==1")
        return [series["metric"]["instance"].partition(":")[0] for series in json.loads(reply)["data"]["result"]]

    def kill_leader(self) -> str:
        """Kill the container of the controller that Prometheus knows as the leader, and return its name."""
        (leader,) = wait_until(lambda: len(leaders := self.scraped_leaders()) == 1 and leaders, TIMEOUT_S)
        self.server.check(f"docker compose kill {leader}")
        return leader


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Iterator[Site]:
    podman.build_images()
    disk, cgroup = tmp_path_factory.mktemp("podman"), create_cgroup()
    try:
        with Network(podman.STORE, disk) as network:
            server = PodmanHost(network, "server", "10.0.0.101", disk, cgroup, "compose.yaml")
            nas = PodmanHost(network, "nas", "10.0.0.102", disk, cgroup, "worker.yaml")
            try:
                yield Site(network, server, nas)
            finally:
                print(server.log_tails(), nas.log_tails())
    finally:
        remove_cgroup(cgroup)
        shutil.rmtree(disk)


@pytest.fixture(scope="module")
def cluster(site) -> Site:
    site.server.check(UP)
    return site


@pytest.fixture(scope="module")
def opened(site) -> Site:
    """The site after the manual's steps for a worker, which joins under the name nuc."""
    site.server.files.append("compose.ports.yaml")
    site.server.variables["FLURM_CLUSTER_HOST"] = site.nas.variables["FLURM_CLUSTER_HOST"] = site.server.address
    site.server.check(f"docker compose down && {UP}")
    site.server.exec_in("ctl-1", "flurm config set partitions.spare.nodes=node-2 heartbeat_interval=3000")
    token = site.server.exec_in("ctl-2", "flurm nodes token create").strip()
    site.nas.variables |= {"FLURM_NODE_NAME": "nuc", "FLURM_PARTITIONS": "spare"}
    site.nas.check(f"FLURM_JOIN_TOKEN={token} {UP}")
    return site


def test_documented_job_runs_on_both_nodes_and_reaches_the_database(cluster):
    page = (images.PROJECT / "docs/administration/deployment.md").read_text()
    job = cluster.server.check(re.findall(r"^docker compose exec .* sbatch .*", page, re.MULTILINE)[0]).split()[-1]
    assert sorted(cluster.as_user(f"cat slurm-{job}.out").split()) == ["node-1", "node-2"]
    wait_until(lambda: cluster.as_user(f"sacct -XnP -j {job} -o state") == "COMPLETED\n", TIMEOUT_S)
    assert cluster.server.exec_in("database", "mariadb -NB flurm -e 'SHOW TABLES'").count("flurm_") > 5
    assert cluster.as_user("sinfo -h -o %f") == f"{ARCH}\n"


def test_laptop_runs_its_code_through_a_published_gateway(cluster):
    cluster.server.exec_in("ctl-1", "flurm remote enable")
    code = cluster.as_user("flurm login --laptop").partition("--code ")[2].split()[0]
    cluster.server.check(f"flurm login https://127.0.0.1:7114 --code {code}")
    assert cluster.server.check("mkdir ~/code; cd ~/code; echo synced > file; flurm run cat file") == "synced\n"


def test_prometheus_scrapes_the_new_leader_after_the_old_one_is_killed(cluster):
    job = cluster.as_user("sbatch --parsable -o kept --wrap 'until [ -e go ]; do sleep 0.5; done; echo kept'").strip()
    killed = cluster.kill_leader()
    wait_until(lambda: len(leaders := cluster.scraped_leaders()) == 1 and leaders != [killed], TIMEOUT_S)
    assert cluster.as_user(f"touch go; flurm wait {job} > /dev/null; cat kept") == "kept\n"
    cluster.server.check(f"./update {killed}")
    up = "curl -sS 127.0.0.1:9099/api/v1/query -d 'query=up{job=~\"flurm|node\"}==1'"
    wait_until(lambda: len(json.loads(cluster.server.check(up))["data"]["result"]) == 4, TIMEOUT_S)


def test_worker_joins_with_its_settings_and_runs_a_batch_job_with_steps(opened):
    assert opened.show_node("nuc", "%T %o %m %f") == f"idle {opened.nas.address} 3584 {ARCH}"
    assert opened.as_user("sinfo -hN -p spare -o %N").split() == ["node-2", "nuc"]
    script = shlex.quote("srun hostname; flurm srun hostname; sacct -Xn -j 99999; grep CapBnd /proc/self/status")
    job = opened.as_user(f"sbatch --parsable --wait -w nuc --wrap {script}").strip()
    *names, _, capabilities = opened.as_user(f"flurm logs {job}").split()
    assert (names, int(capabilities, 16) & 0x3000) == (["nuc", "nuc"], 0)


def test_worker_serves_srun_and_code_snapshots_from_the_login_host(opened):
    for srun in ("srun", "flurm srun"):
        assert opened.as_user(f"echo typed | {srun} -w nuc sh -c 'hostname; cat'") == "nuc\ntyped\n"
    assert opened.as_user("mkdir code; cd code; echo mine > file; flurm run --sync -w nuc cat file") == "mine\n"


def test_worker_serves_srun_if_the_forwarding_hides_the_senders_address(opened):
    rule = "POSTROUTING -t nat -p tcp --dport 6818 -o podman+ -j MASQUERADE"  # as in Docker Desktop
    opened.nas.check(f"iptables-legacy -I {rule}")
    try:
        assert (
            opened.as_user("srun -w nuc srun --overlap hostname; flurm run -w nuc flurm srun hostname") == "nuc\n" * 2
        )
    finally:
        opened.nas.check(f"iptables-legacy -D {rule}")


def test_worker_keeps_working_without_the_leader(opened):
    killed = opened.kill_leader()
    assert opened.nas.exec_in("worker", "srun -w nuc hostname", "user") == "nuc\n"
    assert opened.as_user("mkdir later; cd later; echo new > file; flurm run --sync -w nuc cat file") == "new\n"
    opened.server.check(f"./update {killed}")


def test_worker_that_sleeps_past_the_node_timeout_returns_and_reruns_its_job(opened):
    script = shlex.quote('[ -n "$SLURM_RESTART_COUNT" ] || exec sleep 1234; echo again')
    job = opened.as_user(f"sbatch --parsable -w nuc --wrap {script}").strip()
    is_running = "grep -qas 'sleep.123[4]' /proc/[0-9]*/cmdline && echo yes || true"
    wait_until(lambda: opened.nas.exec_in("worker", is_running), TIMEOUT_S)
    opened.nas.check("docker compose pause")
    wait_until(lambda: opened.show_node("nuc", "%T") == "down*", TIMEOUT_S)
    # Compose does not find Podman's paused containers.
    opened.nas.check("podman --url $DOCKER_HOST unpause flurm-worker-worker-1")
    assert opened.as_user(f"flurm wait {job} > /dev/null; flurm logs {job}").endswith("again\n")
    assert opened.nas.exec_in("worker", is_running) == ""


@pytest.mark.parametrize(("platform", "memory_mib"), [("mac", "2560"), ("qnap", "512")])
def test_platform_override_replaces_the_worker_without_a_token(opened, platform, memory_mib):
    data = f"/mnt/{platform}-data"
    files = f"COMPOSE_FILE=worker.yaml:worker.{platform}.yaml"
    opened.nas.check(f"install -d -m 777 {data}; FLURM_DATA={data} {files} {UP}")
    wait_until(lambda: opened.show_node("nuc", "%T %m %f") == f"idle {memory_mib} {platform},{ARCH}", TIMEOUT_S)
    opened.as_user(f"sbatch --wait -C {platform} -o /data/out --wrap hostname")
    assert opened.nas.check(f"cat {data}/out") == "nuc\n"


@pytest.mark.parametrize(
    ("variables", "cause"),
    [
        ("", "set FLURM_JOIN_TOKEN"),
        ("FLURM_JOIN_TOKEN=eyJhalf", "invalid join token"),
        ("FLURM_JOIN_TOKEN={login}", "expected a token for a node"),
        ("FLURM_JOIN_TOKEN={node} FLURM_CLUSTER_HOST=", "set FLURM_CLUSTER_HOST"),
        ("FLURM_JOIN_TOKEN={node} FLURM_MEMORY=100", "FLURM_MEMORY: expected a whole number of at least 640"),
        ("FLURM_JOIN_TOKEN={node} FLURM_USERS=alice", "expected NAME:UID"),
    ],
)
def test_worker_names_a_wrong_variable(opened, variables, cause):
    tokens = {role: opened.server.exec_in("login", f"cat /join/{role}").strip() for role in ("node", "login")}
    other = "COMPOSE_PROJECT_NAME=other docker compose"
    result = opened.nas.run(
        f"trap '{other} down --volumes' EXIT; {variables.format(**tokens)} {other} run -T --rm worker"
    )
    assert re.search(f"^flurm-worker: .*{cause}", result.stderr, re.MULTILINE), result


def test_worker_joins_a_cluster_from_flurm_init_and_runs_the_jobs_of_its_users(site):
    controller = site.network.add("ctl")
    command = controller.init().node
    site.nas.check("docker compose down --volumes")
    variables = (
        "FLURM_CLUSTER_HOST= FLURM_NODE_NAME= FLURM_PARTITIONS= FLURM_USERS=alice:1001:1001:/mnt/alice,carol:1000"
    )
    site.nas.check(f"{variables} FLURM_JOIN_TOKEN='{command}' {UP}")
    assert controller.check("srun -Q id -un", "alice") == "alice\n"
    assert site.nas.exec_in("worker", "id -un 1000; stat -c %U ~carol") == "carol\ncarol\n"
    script = "mkdir code; cd code; echo hers > file; flurm run --sync srun cat file"
    assert controller.check(script, "alice") == "hers\n"
