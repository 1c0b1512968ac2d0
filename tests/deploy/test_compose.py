"""The compose cluster, begun from its files and its image as processes: see `tests.deploy.docker`."""

from __future__ import annotations

import json
import math
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.application.controllers import until
from tests.deploy import images
from tests.deploy.dashboards import DASHBOARDS, queries
from tests.deploy.machine import EXPORTER, Machine, compose_config
from tests.thorough import thorough_only

pytestmark = [
    thorough_only,
    pytest.mark.skipif(images.missing() is not None, reason=images.missing() or ""),
    pytest.mark.timeout(1800),
]

PATIENCE_S = 300
CONTROLLERS = ("ctl-1", "ctl-2", "ctl-3")
QUEUE_EXPORTER = "job-queue-exporter==0.11"
NO_EXPORTER = "no registry of packages has github.com/SckyzO/slurm_exporter: put a slurm_exporter on the PATH to try it"
CLIENT = """
until [ -e stop ]; do
    if {command} >> {name}.done 2>> {name}.said; then echo >> {name}.rounds; else date >> {name}.failed; fi
    sleep 0.2
done
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Machine]:
    with Machine(compose_config()) as machine:
        machine.do("docker compose up --detach --wait")
        yield machine


def as_user(machine: Machine, command: str) -> str:
    return machine.within("login", command, "user")


def prometheus(machine: Machine, *asked: str) -> list[list[dict]]:
    """The series that each query gives."""
    lines = (f"curl -sS prometheus:9090/api/v1/query --data-urlencode query={shlex.quote(q)}; echo" for q in asked)
    return [json.loads(line)["data"]["result"] for line in as_user(machine, "\n".join(lines)).splitlines()]


def without_data(machine: Machine, asked: dict[str, str]) -> list[str]:
    answers = zip(asked, prometheus(machine, *asked.values()), strict=True)
    return [name for name, series in answers if not any(math.isfinite(float(each["value"][1])) for each in series)]


class Clients:
    """Commands that a user of the login host gives again and again, until the block ends."""

    def __init__(self, machine: Machine, **commands: str) -> None:
        self._machine, self._commands = machine, commands
        self._home = machine.volume("home") / "user"

    def __enter__(self) -> Clients:
        as_user(self._machine, "rm -f stop *.done *.said *.rounds *.failed")
        docker = ["/mnt/bin/docker", "compose", "exec", "--user", "user", "login", "sh", "-c"]
        self._loops = [
            self._machine.spawn([*docker, CLIENT.format(name=name, command=command)], "/mnt/clients.log")
            for name, command in self._commands.items()
        ]
        self._go_round()
        return self

    def __exit__(self, failure, *_) -> None:
        if failure is None:
            self._go_round()
        (self._home / "stop").touch()
        for each in self._loops:
            each.wait(PATIENCE_S)

    def lines(self, name: str) -> list[str]:
        return (self._home / name).read_text().splitlines() if (self._home / name).exists() else []

    def failed(self) -> dict[str, list[str]]:
        return {name: self.lines(f"{name}.said") for name in self._commands if self.lines(f"{name}.failed")}

    def _go_round(self) -> None:
        before = {name: len(self.lines(f"{name}.rounds")) for name in self._commands}
        until(lambda: all(len(self.lines(f"{name}.rounds")) > had for name, had in before.items()), PATIENCE_S)


def accounted(machine: Machine) -> dict[str, str]:
    return dict(line.split("|") for line in as_user(machine, "sacct -XnP -S now-1day -o jobid,state").splitlines())


@pytest.mark.parametrize("overrides", [(), ("compose.mac.yaml",), ("compose.qnap.yaml",)])
def test_every_service_has_limits_and_a_health_check_and_reads_the_configuration_only(overrides):
    project = compose_config(*overrides)
    outside = {name for name, network in project["networks"].items() if not network.get("internal")}
    for name, service in project["services"].items():
        assert int(service["mem_limit"]) > 0, name
        assert service["logging"]["options"] == {"max-size": "10m", "max-file": "3"}, name
        assert ("healthcheck" in service) == (name != "keys"), name
        assert bool(outside & set(service.get("networks", ()))) == ("ports" in service), name
        assert {port["host_ip"] for port in service.get("ports", ())} <= {"127.0.0.1"}, name
        for volume in service["volumes"]:
            if volume["type"] == "bind" and volume["target"] != "/data":
                assert volume["read_only"] and Path(volume["source"]).exists(), (name, volume)


def test_the_names_that_services_know_lead_to_the_addresses_that_they_have():
    services = compose_config()["services"]
    fixed = {name: each.get("networks", {}).get("cluster") for name, each in services.items()}
    assert services["login"]["extra_hosts"] == [f"{name}={at['ipv4_address']}" for name, at in fixed.items() if at]


def test_the_job_of_the_documentation_runs_on_both_nodes_and_is_in_the_database(cluster):
    page = (images.PROJECT / "docs/administration/deployment.md").read_text()
    said = cluster.do(re.findall(r"^docker compose exec .* sbatch .*", page, re.MULTILINE)[0])
    job = said.split()[-1]
    assert sorted(as_user(cluster, f"cat slurm-{job}.out").split()) == ["node-1", "node-2"]
    until(lambda: accounted(cluster).get(job) == "COMPLETED", PATIENCE_S)
    assert cluster.within("database", "mariadb -NB flurm -e 'SHOW TABLES'").count("flurm_") > 5
    assert as_user(cluster, "flurm run hostname").strip() in ("node-1", "node-2")


def test_users_reach_neither_keys_nor_the_database_and_no_key_is_in_the_image(cluster):
    for service in ("login", "node-1"):
        assert cluster.within(service, "find /keys /run/flurm -type f -readable 2>&- || true", "user") == ""
        assert cluster.within(service, "find /keys -type f -printf '%h\n' | uniq") == "/keys/cluster\n"
        assert cluster.attempt(f"docker compose exec {service} getent hosts database").exit != 0
    assert "Read-only" in cluster.attempt("docker compose exec login touch /etc/slurm/slurm.conf").stderr
    assert images.flurm().run("find", "/etc/munge", "/keys", "-type", "f") == ""


def test_the_image_has_what_a_compiler_builds_and_no_compiler():
    image, state = images.flurm(), "from flurm.protocol import native; print(native.state())"
    assert image.run("/opt/flurm/bin/python", "-c", state) == "in use\n"
    built = image.run("sh", "-c", "cd /opt/flurm/lib/*/site-packages/flurm/node; ls _starter spank/*.so").split()
    assert len(built) == 2
    assert image.run("sh", "-c", "command -v cc gcc || true") == ""


def test_all_of_flurm_is_replaced_one_service_at_a_time_and_no_request_or_job_fails(cluster):
    services = ("dbd-1", "dbd-2", *CONTROLLERS, "node-1", "node-2")
    before = {name: cluster.read(f"/mnt/docker/containers/{name}/holder") for name in services}
    commands = {
        "sbatch": "sbatch --parsable -o %j.out --wrap 'srun sleep 0.5'",
        "squeue": "squeue",
        "sinfo": "sinfo",
    }
    with Clients(cluster, **commands, sacct="(for each in $(seq 20); do sacct -X || exit; done)") as clients:
        cluster.do(f"./update --restart {' '.join(services)}")
    assert clients.failed() == {}
    assert [name for name in services if cluster.read(f"/mnt/docker/containers/{name}/holder") == before[name]] == []
    jobs = clients.lines("sbatch.done")
    until(lambda: not {*map(accounted(cluster).get, jobs)} & {None, "PENDING", "RUNNING"}, PATIENCE_S)
    states = accounted(cluster)
    assert {job: (states[job], clients.lines(f"{job}.out")) for job in jobs if states[job] != "COMPLETED"} == {}
    assert len(set(jobs)) == len(jobs)
    assert as_user(cluster, "sinfo -hN -o %E").split() == ["none", "none"]
    print({name: len(clients.lines(f"{name}.rounds")) for name in (*commands, "sacct")})


def test_while_the_database_is_replaced_jobs_go_on_and_reach_it_later(cluster):
    with Clients(cluster, sbatch="sbatch --parsable -o /dev/null --wrap true") as clients:
        cluster.do("./update --restart database prometheus node-exporter")
    assert clients.failed() == {}
    until(lambda: cluster.attempt("docker compose exec login sacct").exit == 0, PATIENCE_S)
    until(lambda: {*map(accounted(cluster).get, clients.lines("sbatch.done"))} == {"COMPLETED"}, PATIENCE_S)


def test_an_update_without_news_keeps_keys_and_containers_and_the_drain_of_an_administrator(cluster):
    def kept():
        keys = [
            each.read_bytes() for name in ("cluster-key", "controller-keys") for each in cluster.volume(name).iterdir()
        ]
        return sorted(keys), [
            cluster.read(f"/mnt/docker/containers/{name}/holder") for name in cluster.services if name != "keys"
        ]

    before = kept()
    cluster.within("login", "scontrol update nodename=node-2 state=drain reason=fan")
    cluster.do("./update")
    assert kept() == before
    assert as_user(cluster, "sinfo -hN -o %E").split() == ["none", "fan"]
    cluster.within("login", "scontrol update nodename=node-2 state=resume")


def test_every_query_of_the_dashboards_gives_data_and_no_alert_fires(cluster):
    as_user(cluster, "sbatch --wait --wrap true; sbatch --wait --wrap false || true")
    asked = queries(*DASHBOARDS.keys() - {"slurm-exporter"})
    try:
        until(lambda: not without_data(cluster, {"": "rate(flurm_jobs_total[5m])"}), PATIENCE_S)
        until(lambda: not without_data(cluster, asked), PATIENCE_S)
    except AssertionError:
        pytest.fail(f"no data for {without_data(cluster, asked)}")
    rules = json.loads(as_user(cluster, "curl -sS prometheus:9090/api/v1/rules"))["data"]["groups"][0]["rules"]
    assert {(rule["health"], rule["state"] == "firing") for rule in rules} == {("ok", False)}


def test_a_public_exporter_from_pypi_counts_the_queue(cluster, tmp_path):
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", tmp_path / "it", QUEUE_EXPORTER]
    subprocess.run(pip, check=True)
    shutil.copytree(tmp_path / "it", cluster.volume("home") / "exporter")
    held = as_user(cluster, "sbatch --parsable --hold --account physics --array 1-3 --wrap true").strip()
    begin = "PYTHONPATH=/home/exporter /opt/flurm/bin/python /home/exporter/bin/main_exporter"
    squeue = "squeue --all --array -h --format=%A,%j,%a,%g,%u,%P,%v,%D,%C,%T,%V,%M"
    pid = as_user(cluster, f"{begin} --command '{squeue}' > exporter.log 2>&1 & echo $!").strip()
    try:
        counted = '\nsqueue_jobs{job_type="PENDING",slurm_group="physics"} 3.0\n'
        until(lambda: counted in as_user(cluster, f"kill -0 {pid} && (curl -s localhost:8000 || true)"), PATIENCE_S)
    finally:
        as_user(cluster, f"scancel {held}; kill {pid} || ! cat exporter.log")


@pytest.mark.skipif(EXPORTER is None, reason=NO_EXPORTER)
def test_the_exporter_of_the_compose_file_takes_flurm_for_slurm(cluster):
    shown = as_user(cluster, "curl -sS slurm-exporter:9341/metrics")
    assert set(re.findall(r"^slurm_exporter_collector_success\S* (\d)", shown, re.MULTILINE)) == {"1"}
    assert "\nslurm_cpus_total 4\n" in shown
    until(lambda: not without_data(cluster, queries("slurm-exporter")), PATIENCE_S)


def test_a_certificate_that_is_older_than_a_year_is_issued_anew_and_no_other(cluster):
    folder = cluster.volume("controller-keys")
    before = {each.name: each.read_bytes() for each in folder.iterdir()}
    os.utime(folder / "ctl-3.pem", (0, time.time() - 367 * 86400))
    cluster.do("docker compose run --rm keys")
    assert {name for name, had in before.items() if (folder / name).read_bytes() != had} == {"ctl-3.pem", "ctl-3.key"}


def test_no_controller_is_taken_from_a_cluster_that_lacks_one(cluster):
    cluster.do("docker compose stop ctl-3")
    refused = cluster.attempt("./update --restart ctl-1")
    assert (refused.exit, refused.stderr) == (1, "update: not replacing ctl-1 because its peer ctl-3 is unhealthy\n")
    assert cluster.attempt("./update ctl-4").stderr == "update: the Compose files define no service named ctl-4\n"
    cluster.do("./update ctl-3")


@pytest.mark.parametrize("platform", ["mac", "qnap"])
def test_with_the_override_of_a_platform_a_job_writes_to_the_machines_folder(platform):
    with Machine(compose_config(f"compose.{platform}.yaml")) as machine:
        machine.do("chmod 777 /mnt/alice && docker compose up --no-deps keys")
        machine.do("docker compose up --no-deps database ctl-1 ctl-2 node-1 login node-exporter")
        as_user(machine, f"sbatch --wait --constraint={platform} -o /data/out --wrap hostname")
        assert machine.read("/mnt/alice/out") == "node-1\n"
