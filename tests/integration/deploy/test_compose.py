"""The Compose cluster, run from its files and image by `tests.support.deploy.fake_docker`."""

import json
import math
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.deploy import images
from tests.support.deploy.dashboards import DASHBOARDS, dashboard_queries
from tests.support.deploy.docker_host import EXPORTER, DockerHost, compose_config
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [
    thorough_only,
    pytest.mark.skipif(images.skip_reason() is not None, reason=images.skip_reason() or ""),
    pytest.mark.timeout(1800),
]

TIMEOUT_S = 300
CONTROLLERS = ("ctl-1", "ctl-2", "ctl-3")
QUEUE_EXPORTER = "job-queue-exporter==0.11"
NO_EXPORTER = "needs slurm_exporter (github.com/SckyzO/slurm_exporter) on the PATH; no package registry provides it"
CLIENT_LOOP = """
until [ -e stop ]; do
    if {command} >> {name}.done 2>> {name}.said; then echo >> {name}.rounds; else date >> {name}.failed; fi
    sleep 0.2
done
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[DockerHost]:
    with DockerHost(compose_config()) as machine:
        machine.check_shell("docker compose up --detach --wait")
        yield machine


def run_as_user(machine: DockerHost, command: str) -> str:
    return machine.exec_in("login", command, "user")


def query_prometheus(machine: DockerHost, *promql: str) -> list[list[dict]]:
    """Run PromQL queries and return the series of each."""
    lines = (f"curl -sS prometheus:9090/api/v1/query --data-urlencode query={shlex.quote(q)}; echo" for q in promql)
    return [json.loads(line)["data"]["result"] for line in run_as_user(machine, "\n".join(lines)).splitlines()]


def queries_without_data(machine: DockerHost, promql: dict[str, str]) -> list[str]:
    results = zip(promql, query_prometheus(machine, *promql.values()), strict=True)
    return [name for name, series in results if not any(math.isfinite(float(sample["value"][1])) for sample in series)]


class ClientLoops:
    """A context manager that runs commands in a loop as a user on the login host."""

    def __init__(self, machine: DockerHost, **commands: str) -> None:
        self._machine, self._commands = machine, commands
        self._home = machine.volume("home") / "user"

    def __enter__(self) -> ClientLoops:
        run_as_user(self._machine, "rm -f stop *.done *.said *.rounds *.failed")
        docker = ["/mnt/bin/docker", "compose", "exec", "--user", "user", "login", "sh", "-c"]
        self._loops = [
            self._machine.spawn([*docker, CLIENT_LOOP.format(name=name, command=command)], "/mnt/clients.log")
            for name, command in self._commands.items()
        ]
        self._wait_for_iteration()
        return self

    def __exit__(self, exc_type, *_) -> None:
        if exc_type is None:
            self._wait_for_iteration()
        (self._home / "stop").touch()
        for loop in self._loops:
            loop.wait(TIMEOUT_S)

    def lines(self, name: str) -> list[str]:
        return (self._home / name).read_text().splitlines() if (self._home / name).exists() else []

    def failures(self) -> dict[str, list[str]]:
        """Return the stderr lines of each command that failed at least once."""
        return {name: self.lines(f"{name}.said") for name in self._commands if self.lines(f"{name}.failed")}

    def _wait_for_iteration(self) -> None:
        """Wait until every command has succeeded once more."""
        before = {name: len(self.lines(f"{name}.rounds")) for name in self._commands}
        wait_until(
            lambda: all(len(self.lines(f"{name}.rounds")) > previous for name, previous in before.items()), TIMEOUT_S
        )


def sacct_states(machine: DockerHost) -> dict[str, str]:
    return dict(line.split("|") for line in run_as_user(machine, "sacct -XnP -S now-1day -o jobid,state").splitlines())


@pytest.mark.parametrize("overrides", [(), ("compose.mac.yaml",), ("compose.qnap.yaml",)])
def test_every_service_has_limits_health_check_and_read_only_config(overrides):
    project = compose_config(*overrides)
    external = {name for name, network in project["networks"].items() if not network.get("internal")}
    for name, service in project["services"].items():
        assert int(service["mem_limit"]) > 0, name
        assert service["logging"]["options"] == {"max-size": "10m", "max-file": "3"}, name
        assert ("healthcheck" in service) == (name != "keys"), name
        assert bool(external & set(service.get("networks", ()))) == ("ports" in service), name
        assert {port["host_ip"] for port in service.get("ports", ())} <= {"127.0.0.1"}, name
        for volume in service["volumes"]:
            assert volume["source"] != "controller-tokens" or name in CONTROLLERS
            if volume["type"] == "bind" and volume["target"] != "/data":
                assert volume["read_only"] and Path(volume["source"]).exists(), (name, volume)


def test_extra_hosts_match_service_addresses():
    services = compose_config()["services"]
    fixed = {name: service.get("networks", {}).get("cluster") for name, service in services.items()}
    assert services["login"]["extra_hosts"] == [
        f"{name}={network['ipv4_address']}" for name, network in fixed.items() if network
    ]


def test_documented_job_runs_on_both_nodes_and_reaches_database(cluster):
    page = (images.PROJECT / "docs/administration/deployment.md").read_text()
    output = cluster.check_shell(re.findall(r"^docker compose exec .* sbatch .*", page, re.MULTILINE)[0])
    job = output.split()[-1]
    assert sorted(run_as_user(cluster, f"cat slurm-{job}.out").split()) == ["node-1", "node-2"]
    wait_until(lambda: sacct_states(cluster).get(job) == "COMPLETED", TIMEOUT_S)
    assert cluster.exec_in("database", "mariadb -NB flurm -e 'SHOW TABLES'").count("flurm_") > 5
    assert run_as_user(cluster, "flurm run hostname").strip() in ("node-1", "node-2")


def test_users_reach_neither_keys_nor_the_database_and_no_key_is_in_the_image(cluster):
    for service in ("login", "node-1"):
        readable = "find /keys /join /tokens /var/lib/flurm/*.key -type f -readable 2>&- || true"
        assert cluster.exec_in(service, readable, "user") == ""
        secrets = {path for path in cluster.exec_in(service, readable).split() if ".ctl-" not in path}
        assert secrets == {"/join/node", "/join/login", "/var/lib/flurm/munge.key", "/var/lib/flurm/host.key"}
        assert cluster.try_shell(f"docker compose exec {service} getent hosts database").exit != 0
    assert "Read-only" in cluster.try_shell("docker compose exec login touch /shared/cluster.toml").stderr
    assert "eyJ" not in cluster.log("ctl-1")
    assert images.build_flurm_image().run("find", "/etc/munge", "/keys", "-type", "f") == ""


def test_image_has_native_components_but_no_compiler():
    image, state = images.build_flurm_image(), "from flurm.protocol import native; print(native.native_status())"
    assert image.run("/opt/flurm/bin/python", "-c", state) == "in use\n"
    built = image.run(
        "sh", "-c", "cd /opt/flurm/lib/*/site-packages/flurm; ls */_starter */_launcher */spank/*.so"
    ).split()
    assert len(built) == 3
    assert image.run("sh", "-c", "command -v cc gcc || true") == ""


def test_image_has_the_oidc_extra():
    images.build_flurm_image().run("/opt/flurm/bin/python", "-c", "import authlib, requests")


def test_rolling_service_replacement_fails_no_request_or_job(cluster):
    services = ("dbd-1", "dbd-2", *CONTROLLERS, "node-1", "node-2")
    before = {name: cluster.read(f"/mnt/docker/containers/{name}/holder") for name in services}
    commands = {
        "sbatch": "sbatch --parsable -o %j.out --wrap 'srun sleep 0.5'",
        "squeue": "squeue",
        "sinfo": "sinfo",
    }
    with ClientLoops(cluster, **commands, sacct="(for each in $(seq 20); do sacct -X || exit; done)") as clients:
        cluster.check_shell(f"./update --restart {' '.join(services)}")
    assert clients.failures() == {}
    assert [name for name in services if cluster.read(f"/mnt/docker/containers/{name}/holder") == before[name]] == []
    jobs = clients.lines("sbatch.done")
    wait_until(lambda: not {*map(sacct_states(cluster).get, jobs)} & {None, "PENDING", "RUNNING"}, TIMEOUT_S)
    states = sacct_states(cluster)
    assert {job: (states[job], clients.lines(f"{job}.out")) for job in jobs if states[job] != "COMPLETED"} == {}
    assert len(set(jobs)) == len(jobs)
    assert run_as_user(cluster, "sinfo -hN -o %E").split() == ["none", "none"]
    print({name: len(clients.lines(f"{name}.rounds")) for name in (*commands, "sacct")})


def test_jobs_run_during_database_replacement_and_are_recorded_later(cluster):
    with ClientLoops(cluster, sbatch="sbatch --parsable -o /dev/null --wrap true") as clients:
        cluster.check_shell("./update --restart database prometheus node-exporter")
    assert clients.failures() == {}
    wait_until(lambda: cluster.try_shell("docker compose exec login sacct").exit == 0, TIMEOUT_S)
    wait_until(lambda: {*map(sacct_states(cluster).get, clients.lines("sbatch.done"))} == {"COMPLETED"}, TIMEOUT_S)


def test_no_op_update_keeps_keys_containers_and_manual_drain(cluster):
    def keys_and_containers():
        keys = [
            (cluster.volume(name) / key).read_bytes() for name in CONTROLLERS for key in ("munge.key", "tls/key.pem")
        ]
        return sorted(keys), [
            cluster.read(f"/mnt/docker/containers/{name}/holder") for name in cluster.services if name != "keys"
        ]

    before = keys_and_containers()
    cluster.exec_in("login", "scontrol update nodename=node-2 state=drain reason=fan")
    cluster.check_shell("./update")
    assert keys_and_containers() == before
    assert run_as_user(cluster, "sinfo -hN -o %E").split() == ["none", "fan"]
    cluster.exec_in("login", "scontrol update nodename=node-2 state=resume")


def test_all_dashboard_queries_return_data_and_no_alert_fires(cluster):
    run_as_user(cluster, "sbatch --wait --wrap true; sbatch --wait --wrap false || true")
    promql = dashboard_queries(*DASHBOARDS.keys() - {"slurm-exporter"})
    try:
        wait_until(lambda: not queries_without_data(cluster, {"": "rate(flurm_jobs_total[5m])"}), TIMEOUT_S)
        wait_until(lambda: not queries_without_data(cluster, promql), TIMEOUT_S)
    except AssertionError:
        pytest.fail(f"no data for {queries_without_data(cluster, promql)}")
    rules = json.loads(run_as_user(cluster, "curl -sS prometheus:9090/api/v1/rules"))["data"]["groups"][0]["rules"]
    assert {(rule["health"], rule["state"] == "firing") for rule in rules} == {("ok", False)}


def test_a_public_exporter_from_pypi_counts_the_queue(cluster, tmp_path):
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", tmp_path / "it", QUEUE_EXPORTER]
    subprocess.run(pip, check=True)
    shutil.copytree(tmp_path / "it", cluster.volume("home") / "exporter")
    held = run_as_user(cluster, "sbatch --parsable --hold --account physics --array 1-3 --wrap true").strip()
    exporter = "PYTHONPATH=/home/exporter /opt/flurm/bin/python /home/exporter/bin/main_exporter"
    squeue = "squeue --all --array -h --format=%A,%j,%a,%g,%u,%P,%v,%D,%C,%T,%V,%M"
    pid = run_as_user(cluster, f"{exporter} --command '{squeue}' > exporter.log 2>&1 & echo $!").strip()
    try:
        expected = '\nsqueue_jobs{job_type="PENDING",slurm_group="physics"} 3.0\n'
        wait_until(
            lambda: expected in run_as_user(cluster, f"kill -0 {pid} && (curl -s localhost:8000 || true)"), TIMEOUT_S
        )
    finally:
        run_as_user(cluster, f"scancel {held}; kill {pid} || ! cat exporter.log")


@pytest.mark.skipif(EXPORTER is None, reason=NO_EXPORTER)
def test_compose_slurm_exporter_works_with_flurm(cluster):
    metrics = run_as_user(cluster, "curl -sS slurm-exporter:9341/metrics")
    assert set(re.findall(r"^slurm_exporter_collector_success\S* (\d)", metrics, re.MULTILINE)) == {"1"}
    assert "\nslurm_cpus_total 4\n" in metrics
    wait_until(lambda: not queries_without_data(cluster, dashboard_queries("slurm-exporter")), TIMEOUT_S)


def test_slurms_sbatch_runs_a_project_on_the_shared_volume(cluster):
    project = "mkdir project; cd project; echo 'echo from $(hostname)' > job.sh"
    output = run_as_user(cluster, f"{project}; sbatch -Q --wait -w node-2 -o out --wrap 'sh job.sh'; cat out")
    assert output == "from node-2\n"


def test_job_over_its_memory_ends_alone_and_shared_memory_exceeds_the_default(cluster):
    script = "fallocate -l 100M /dev/shm/big && rm /dev/shm/big && until [ -e go ]; do sleep 0.5; done"
    other = run_as_user(cluster, f"sbatch --parsable -w node-1 --wrap '{script}'").strip()
    hog = """'python3 -c "import time; data = bytes([1]) * 10**8; time.sleep(300)"'"""
    job = run_as_user(cluster, f"sbatch --parsable -w node-1 --mem 20 --wait --wrap {hog}; touch go").strip()
    wait_until(lambda: [*map(sacct_states(cluster).get, (job, other))] == ["OUT_OF_MEMORY", "COMPLETED"], TIMEOUT_S)


def test_every_controller_accepts_a_user_token(cluster):
    request = "curl -s -o /dev/null -w '%{http_code} ' -H X-SLURM-USER-TOKEN:$SLURM_JWT ctl-$n:9090/slurm/v0.0.41/jobs"
    assert run_as_user(cluster, f"export $(scontrol token); for n in 1 2 3; do {request}; done").split() == ["200"] * 3


def test_first_controller_rejoins_after_losing_its_volume(cluster):
    job = run_as_user(cluster, "sbatch --parsable --hold --wrap true").strip()
    cluster.check_shell("docker compose stop ctl-1")
    shutil.rmtree(cluster.volume("ctl-1"))
    cluster.exec_in("ctl-2", "flurm cluster remove ctl-1")
    cluster.check_shell("docker compose up --no-deps ctl-1")
    wait_until(lambda: cluster.exec_in("ctl-1", "flurm cluster status || true").count("voter") == 2, TIMEOUT_S)
    assert cluster.exec_in("ctl-1", f"squeue -h -j {job} -o %T; scancel {job}") == "PENDING\n"


def test_update_refuses_to_replace_controller_while_peer_is_down(cluster):
    cluster.check_shell("docker compose stop ctl-3")
    refused = cluster.try_shell("./update --restart ctl-1")
    assert (refused.exit, refused.stderr) == (1, "update: not replacing ctl-1 because its peer ctl-3 is unhealthy\n")
    assert cluster.try_shell("./update ctl-4").stderr == "update: the Compose files define no service named ctl-4\n"
    cluster.check_shell("./update ctl-3")


@pytest.mark.parametrize("platform", ["mac", "qnap"])
def test_platform_override_lets_job_write_to_host_directory(platform):
    with DockerHost(compose_config(f"compose.{platform}.yaml")) as machine:
        machine.check_shell("chmod 777 /mnt/alice && docker compose up --no-deps keys")
        machine.check_shell("docker compose up --no-deps ctl-1 node-1 login node-exporter")
        run_as_user(machine, f"sbatch --wait --constraint={platform} -o /data/out --wrap hostname")
        assert machine.read("/mnt/alice/out") == "node-1\n"
