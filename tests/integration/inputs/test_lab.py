"""Data sets, pipelines and full disks on three machines without shared storage, used from a laptop."""

import contextlib
import json

import pytest

from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(900)]

_MOUNT_HOMES = """for user in alice bob; do
    install -d -m 700 -o $user -g $user /var/lib/homes/$user; mount --bind /var/lib/homes/$user /mnt/$user
done"""
PREPARE = """
    from pathlib import Path
    Path("tokens/text").write_text(Path("corpus/text").read_text().upper())
"""
TRAIN = """
    import os, time
    from pathlib import Path
    is_resumed = Path("checkpoint").exists()
    Path("checkpoint").write_text("1")
    print(Path("tokens/text").read_text().strip(), Path("corpus/text").read_text().strip(), is_resumed, flush=True)
    if not is_resumed and "LOSE_NODE" in os.environ:
        time.sleep(600)
"""


class Lab:
    """The controller `ctl`, the nodes `n1` and `n2`, and a laptop that is logged in as alice."""

    def __init__(self, network):
        self.ctl, *nodes = hosts = [network.add(name) for name in ("ctl", "n1", "n2")]
        for host in hosts:
            host.check(_MOUNT_HOMES)
        self.network, self.join, self.nodes = network, self.ctl.init(), {node.name: node for node in nodes}
        for node in nodes:
            node.check(self.join.node)
        self.ctl.check("flurm remote enable")
        self.laptop = add_laptop(network)
        log_in(self.laptop, self.ctl, "alice")

    @contextlib.contextmanager
    def switched_off(self, name):
        self.nodes[name].power_off()
        try:
            yield
        finally:
            self.nodes[name].boot()
            self.nodes[name].check(f"{_MOUNT_HOMES}; flurmd")
            self.ctl.run(f"flurm scontrol update NodeName={name} State=RESUME")
            wait_until(lambda: self.ctl.check(f"flurm sinfo -h -n {name} -o %T").strip() == "idle", 90)

    @contextlib.contextmanager
    def small_home(self, name, size):
        self.nodes[name].check(f"mount -t tmpfs -o size={size},uid=$(id -u alice) tmpfs /mnt/alice")
        try:
            yield
        finally:
            self.nodes[name].check("umount -l /mnt/alice")

    def heads(self, name, job):
        paths = self.nodes[name].path("/var/spool/flurm").glob(f"*/copies/job-{job}-*/head")
        return [json.loads(path.read_text()) for path in paths]

    def has_copied(self, name, job, path):
        pages = [page for head in self.heads(name, job) for page in head["pages"]]
        blobs = f"/var/spool/flurm/*/copies/job-{job}-*/blobs"
        return any(f'"f","{path}"' in self.nodes[name].run(f"cat {blobs}/{page}").stdout for page in pages)

    def stored(self, name):
        return self.nodes[name].check(
            "find /var/spool -path '*/copies/data-*' -name head -o -path '*/data/*' -name files"
        )


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield Lab(network)


@pytest.fixture
def project(lab, request):
    project = Project(lab.laptop, request.node.name[5:45], USER)
    project.write("corpus/text", "hello")
    project.write("tokens/README", "in the snapshot")
    project.write("prepare.py", PREPARE)
    project.write("train.py", TRAIN)
    yield project
    lab.ctl.check("flurm scancel --partition $(flurm sinfo -h -o %R)")
    project.run("flurm data rm corpus")


def wait_for(project, command, text):
    return wait_until(lambda: text in (output := project.run(command).stdout) and output, 120)


def prepare(project, options=""):
    project.check("flurm data put corpus ./corpus")
    return project.submit(f"--sync --data corpus {options} python3 prepare.py")


def test_three_commands_make_a_pipeline(project):
    assert "corpus@1 (1 file, 6 bytes, private) on n[1-2]" in project.check("flurm data put corpus ./corpus")
    first = project.submit("--sync --data corpus -w n1 'sleep 2; python3 prepare.py'")
    output = project.check(f"flurm run --sync --retries 3 -w n2 --from {first}:tokens --data corpus python3 train.py")
    assert output == "HELLO hello False\n"


def test_job_resumes_elsewhere_with_inputs_from_the_lost_node(lab, project):
    first = prepare(project, "-w n1")
    lab.ctl.check("flurm scontrol update NodeName=n2 State=DRAIN Reason=test")
    job = project.submit(f"--retries 3 --env LOSE_NODE=1 --from {first}:tokens --data corpus python3 train.py")
    wait_for(project, f"flurm logs {job}", "HELLO hello False")
    lab.ctl.check("flurm scontrol update NodeName=n2 State=RESUME")
    # On a busy machine, the first generation can be from before the program's start.
    wait_until(lambda: lab.has_copied("n2", job, "checkpoint"), 60)
    with lab.switched_off("n1"):
        lab.ctl.check("flurm scontrol update NodeName=n1 State=DOWN Reason=test")
        wait_for(project, f"flurm retry --force {job}", "no longer waits")
        wait_for(project, f"flurm logs {job}", "HELLO hello True")


def test_inputs_of_a_chain_come_from_copies_when_their_machine_is_off(lab, project):
    first = prepare(project, "-w n1")
    second = project.submit(f"-w n1 --from {first}:tokens 'echo more > tokens/extra'")
    project.check(f"flurm wait {second}")
    wait_until(
        lambda: all(any(head["labels"].get("is_final") for head in lab.heads("n2", job)) for job in (first, second)), 60
    )
    with lab.switched_off("n1"):
        output = project.check(f"flurm run -w n2 --from {second}:tokens --data corpus 'cat tokens/* corpus/text'")
        project.check("flurm data get corpus again; diff -r corpus again")
    assert sorted(output.splitlines()) == ["HELLO", "hello", "in the snapshot", "more"]


def test_source_stays_while_a_job_needs_it_and_a_missing_path_is_named(project):
    first = prepare(project)
    project.check(f"flurm wait {first}")
    held = project.submit(f"--hold --from {first}:tokens true")
    assert f"job {held} needs files of job {first}" in project.run(f"flurm clean {first}").stderr
    result = project.run(f"flurm run --from {first}:absent true")
    assert result.exit == 125
    assert f"job {first} has left no absent" in result.stdout + result.stderr


def test_data_set_is_read_only_on_every_node_of_a_job(project):
    project.check("flurm data put corpus corpus")
    check = "cat corpus/text; ! touch corpus/new && ! chmod u+w corpus/text"
    assert project.check(f"flurm run -N2 --data corpus \"srun sh -c '({check}) 2>/dev/null'\"") == "hello\n" * 2


def test_private_data_set_is_closed_to_others_and_a_shared_one_is_not(lab, project):
    project.check("flurm data put corpus corpus")
    path = project.check("flurm run -w n1 --data corpus readlink corpus").strip()
    for command in (f"cat {path}/text", "flurm data get alice/corpus", "flurm run --data alice/corpus true"):
        assert lab.nodes["n1"].run(command, "bob").exit, command
    project.check("flurm data put --shared corpus corpus")
    assert lab.nodes["n1"].check("flurm run --data corpus cat corpus/text", "bob") == "hello\n"
    assert lab.nodes["n1"].check("flurm data get corpus >&2; cat corpus/text", "bob") == "hello\n"
    assert lab.nodes["n1"].run(f"cat {path}/text", "bob").exit


def test_removal_frees_the_copies_and_the_caches(lab, project):
    project.check("flurm data put corpus corpus; flurm run --data corpus true")
    assert lab.stored("n1")
    project.check("flurm data rm corpus")
    wait_until(lambda: not lab.stored("n1") + lab.stored("n2"), 60)


def test_interrupted_upload_is_listed_and_resumed(lab, project):
    project.check("head -c 40M /dev/urandom > corpus/big")
    blobs = "find /var/spool -path '*/copies/data-*' -size +4000k | wc -l"
    lab.laptop.check("tc qdisc add dev eth0 root tbf rate 40mbit burst 64k latency 200ms")
    try:
        project.check("flurm data put corpus corpus > ../put.log 2>&1 & echo $! > ../put.pid")
        wait_until(lambda: sum(int(node.run(blobs).stdout) for node in lab.nodes.values()) >= 5, 120)
        project.check("kill -KILL $(cat ../put.pid)")
    finally:
        lab.laptop.check("tc qdisc del dev eth0 root")
    assert "incomplete" in project.check("flurm data list")
    sent = "awk '/eth0/ {print $10}' /proc/net/dev"
    before = int(lab.laptop.check(sent))
    project.check("flurm data put corpus corpus")
    assert int(lab.laptop.check(sent)) - before < 30 << 20
    assert len(json.loads(project.check("flurm data list --json"))) == 1
    project.check("flurm data get corpus again; diff -r corpus again")


def test_job_goes_around_a_full_disk_or_waits_for_room(lab, project):
    first = project.submit("-w n2 'head -c 8M /dev/zero > big'")
    with lab.small_home("n1", "4M"):
        result = project.run(f"flurm run --from {first}:big printenv SLURMD_NODENAME")
        assert (result.exit, result.stdout) == (0, "n2\n")
        job = project.submit(f"-w n1 --from {first}:big true")
        wait_for(project, f"flurm why {job}", "is waiting for disk space: /mnt/alice/flurm-jobs")
        lab.nodes["n1"].check("mount -o remount,size=20M /mnt/alice")
        project.check(f"flurm wait {job}")


def test_job_that_fills_a_disk_is_told_so(lab, project):
    with lab.small_home("n1", "4M"):
        job = project.submit("-w n1 'cat /dev/zero > big 2> /dev/null'")
        assert project.run(f"flurm wait {job}").exit == 1
        assert "on n1 was full" in project.check(f"flurm why {job}")


def test_status_names_a_node_without_room(lab, project):
    with lab.small_home("n1", "512K"):
        job = project.submit("-w n1 true")
        wait_for(project, "flurm status", "jobs find no room on n1")
        assert "jobs find no room on n1" in lab.ctl.check("flurm status")
        lab.nodes["n1"].check("mount -o remount,size=20M /mnt/alice")
        project.check(f"flurm wait {job}")


def test_job_and_node_recover_from_a_full_spool_without_an_administrator(lab, project):
    node = lab.network.add("n3")
    node.check(f"{_MOUNT_HOMES}; mount -t tmpfs -o size=200M,mode=755 tmpfs /var/spool; {lab.join.node}")
    node.run("cat /dev/zero > /var/spool/filler")
    job = project.submit("-w n3 true")
    wait_for(project, "flurm status", "node n3: SlurmdSpoolDir is full")
    node.check("rm /var/spool/filler")
    project.check(f"flurm scontrol update JobId={job} StartTime=now; flurm wait {job}")  # Skip the requeue delay.
    node.check("flurm leave")


def test_fetches_survive_a_restart_of_the_node_daemon(lab, project):
    project.check("head -c 20M /dev/urandom > code.bin; md5sum code.bin > sums")
    job, node = project.submit("--hold -w n1 md5sum -c sums"), lab.nodes["n1"]
    daemon = node.check("pgrep -of flurmd").strip()
    lab.ctl.check("tc qdisc add dev eth0 root tbf rate 20mbit burst 64k latency 200ms")
    try:
        project.check(f"flurm scontrol release {job}")
        wait_until(lambda: not node.run(f"test -s /mnt/alice/flurm-jobs/job-{job}-*/code.bin").exit, 60)
        node.check(f"kill {daemon}; while kill -0 {daemon} 2> /dev/null; do sleep 0.1; done; sleep 4; flurmd")
    finally:
        lab.ctl.check("tc qdisc del dev eth0 root")
    project.check(f"flurm wait {job}")
