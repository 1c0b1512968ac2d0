"""A value from the submitter's shell is stored only where the security page says, and only for `job_retention`."""

import gzip
import json

import pytest

from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts, patched
from tests.support.hosts.project import Project
from tests.support.hosts.three_nodes import STORE, ThreeNodes
from tests.support.waiting import poll
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(900)]

SECRET = "s3cr3t-4711"
HOURS_AS_SECONDS = """
import actors.jobs.blob_collector as collector, flurm.accounting.backend as backend
import flurm.controller.accounting.embedded as embedded, flurm.storage.blobs as blobs, flurm.storage.packs as packs
collector.BlobCollector.tick_s = backend.MAINTENANCE_INTERVAL_S = embedded.EXPIRY_INTERVAL_S = 2
packs.MAX_GARBAGE_AGE_S = 2
blobs.BlobStore.__init__.__defaults__ = (blobs.PACK_THRESHOLD_BYTES, 4, *blobs.BlobStore.__init__.__defaults__[2:])
"""
SCRIPT = """
echo "$1 $LR ${#TOKEN} ${#UNRELATED}"
mkdir out; echo "{\\"loss\\": $1}" | tee metrics.json > out/model
tar cf ../$SLURM_JOB_ID.tar . && mv ../$SLURM_JOB_ID.tar out/everything.tar
"""
SEARCHED = "/etc /mnt/alice /mnt/bob /mnt/dana /run /dev/shm /var/lib /var/log /var/spool"
TEMPORARY = "$(find /tmp -maxdepth 2 -type f -mmin -15)"
"""The hosts share /tmp with this machine, where it may be huge."""
CONTROLLERS_STATE = "ctl1:/var/lib/flurm/"


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        lab = ThreeNodes(network)
        lab.controller.check("flurm remote enable; flurm config set min_job_age=3; flurm stop")
        lab.controller.spawn(patched("flurm foreground", HOURS_AS_SECONDS), "/var/log/foreground")
        lab.wait_for("flurm sinfo", "idle")
        lab.wait_for_nodes(3, "idle")
        lab.laptop = add_laptop(network)
        log_in(lab.laptop, lab.controller, "alice")
        yield lab


def find_secret(lab):
    """Return the files of all hosts that have the secret."""
    command = f"grep -rlaF -D skip {SECRET} {SEARCHED} {TEMPORARY} 2> /dev/null || true"
    hosts = (lab.controller, *lab.nodes, lab.laptop)
    return sorted(f"{host.name}:{path}" for host in hosts for path in host.check(command).split())


def is_in_backup(lab):
    lab.controller.check("flurm backup create /run/backup.tgz")
    path = lab.controller.path("/run/backup.tgz")
    found = SECRET.encode() in gzip.decompress(path.read_bytes())
    path.unlink()
    return found


def ask_everything(lab, job, name):
    """Fetch and share the job's files in every way, and return all replies."""
    task, laptop = f"{job}_1", Project(lab.laptop, name, USER)
    lines = [
        f"flurm cp {job}:. all", f"flurm cp '{task}:.*' hidden/", f"flurm cp {task}:.flurm-submission named",
        f"flurm logs {job}", f"flurm show {task}", f"flurm why {task}", f"flurm results {job}", "flurm history --json",
        f"flurm scontrol show job {job}", f"flurm sacct -j {job} --env-vars", f"flurm sacct -j {job} --json",
    ]  # fmt: skip
    replies = [laptop.run(line) for line in lines]
    replies += [lab.controller.run(line, user) for line in lines for user in ("alice", "bob")]
    token = lab.controller.check("flurm login", "alice").split("#")[-1].strip()
    for path in (f"jobs/{task}", f"jobs/{task}/files", f"jobs/{task}/output", f"slurm/v0.0.42/job/{job}"):
        for header in (f"Authorization: Bearer {token}", "Accept: */*"):
            replies.append(lab.controller.run(f"curl -s -H '{header}' localhost:9090/{path} | strings"))
    assert laptop.check("cat all/*/out/model") == '{"loss": 1}\n{"loss": 2}\n'
    return "".join(reply.stdout + reply.stderr for reply in replies)


def test_secret_is_kept_only_by_the_controllers_and_only_for_job_retention(lab):
    project = lab.project("secret")
    project.write("train.sh", SCRIPT)
    shell = f"export TOKEN={SECRET} UNRELATED={SECRET};"
    options = "-w node1 --env TOKEN --env LR=0.1 --grid x=1,2"
    job = project.check(f"{shell} flurm sweep --parsable {options} sh train.sh {{x}}").strip()
    project.check(f"flurm wait {job}")
    lab.wait_for(f"flurm show {job}_2", "JobDirCopy=node2")
    lab.wait_for(f"flurm scontrol show job {job}", "Invalid job id")
    rerun = f"flurm logs --follow $(flurm rerun --parsable {job}_1)"
    assert project.check(rerun) == "1 0.1 11 11\n"
    project.check(f"flurm run -w node3 --from {job}_1:out cat out/model")
    lab.nodes[0].check(f"flurm data put --shared whole flurm-jobs/job-{job}_1-*", "alice")
    lab.controller.check("flurm data get whole whole", "bob")
    assert SECRET not in ask_everything(lab, job, "on")
    poll(lambda: all(path.startswith(CONTROLLERS_STATE) for path in find_secret(lab)), 30)
    assert {path[: len(CONTROLLERS_STATE)] for path in find_secret(lab)} == {CONTROLLERS_STATE}, find_secret(lab)
    assert is_in_backup(lab)

    lab.controller.check("flurm config set job_retention=0")
    poll(lambda: not find_secret(lab), TIMEOUT_S / 2)
    assert find_secret(lab) == []
    assert not is_in_backup(lab)

    lab.power_off("node1")
    assert SECRET not in ask_everything(lab, job, "off")
    results = json.loads(project.check(f"flurm results {job} --json"))
    assert [row["parameters"] for row in results] == [{"x": "1"}, {"x": "2"}]
    assert "took TOKEN from the shell" in project.run(f"flurm rerun -w node2 {job}_1").stderr
    elsewhere = rerun.replace("--parsable", "--parsable -w node2")
    assert project.check(f"export TOKEN=abc UNRELATED=d LR=9; {elsewhere}") == "1 0.1 3 1\n"
    assert lab.laptop.check(f"export TOKEN=ab UNRELATED=d; {elsewhere}", USER) == "1 0.1 2 0\n"

    lab.power_on()
    assert "parameters" not in project.check(f"flurm results {job}")
    project.check(f"flurm clean {job}")
    assert f"job-{job}_" not in lab.nodes[0].check("ls flurm-jobs/.submissions-*", "alice")
    assert f"job-{job}_" not in lab.nodes[1].check(f"ls {STORE}")
