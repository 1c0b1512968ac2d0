"""`--sync` on a joined cluster with default settings whose hosts share no files."""

import datetime
import re
import shlex
import sys

import pytest

from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield SeparateHomes(network, controllers=1)


@pytest.fixture
def project(lab, request):
    return Project(lab.controllers[0], request.node.name[5:35])


def test_job_runs_as_the_user_in_a_copy_without_ignored_files(project):
    project.write(".gitignore", "*.ckpt")
    project.write("old.ckpt", "large")
    project.check("ln -s /etc/passwd link")
    result = project.run("flurm run --sync 'python train.py; ls; stat -c %U train.py; cd $SLURM_SUBMIT_DIR; pwd'")
    assert re.fullmatch(
        r"version 1\nslurm-(\d+).out\ntrain.py\nalice\n/mnt/alice/flurm-jobs/job-\1-\w{6}\n", result.stdout
    ), result
    assert f"leaves out symbolic links that lead out of {project.path}: link\n" in result.stderr
    assert f"flurm: synced {project.path}: 2 files, " in result.stderr


def test_every_node_of_a_job_gets_the_code(project):
    assert project.check("flurm run --sync -N2 srun --ntasks-per-node=1 python train.py") == "version 1\n" * 2


def test_array_tasks_get_the_same_code_in_directories_of_their_own(project):
    job = project.submit("--sync . --array 1-3%1 -w node1 -o out/%a 'python train.py; echo broken > train.py; pwd'")
    project.check(f"flurm wait {job}")
    for task in (1, 2, 3):
        assert re.fullmatch(rf"version 1\n\S+/job-{job}_{task}-\w+\n", project.check(f"flurm logs {job}_{task}"))


def test_retry_finds_its_checkpoint(project):
    script = "echo run >> checkpoint; [ $(wc -l < checkpoint) = 3 ] && cat checkpoint"
    assert project.check(f"flurm run --sync --retries 2 '{script}'") == "run\n" * 3


def test_retry_does_not_get_back_what_the_failed_run_deleted(project):
    script = "rm train.py && exit 1; echo gone"
    assert project.check(f"flurm run --sync --retries 1 '{script}' 2>/dev/null").endswith("gone\n")


def test_flurm_retry_runs_the_code_of_the_failed_job(project):
    job = project.submit("--sync 'python train.py; false'")
    project.run(f"flurm wait {job}; true")
    project.write("train.py", "print('version 2')")
    assert project.run(f"flurm logs --follow $(flurm retry --parsable {job})").stdout == "version 1\n"


def test_python_api_sends_a_directory(project):
    program = f"import flurm; job = flurm.submit('python train.py', sync='{project.path}'); job.wait(check=True)"
    project.host.check(f'python -c "{program}"', "alice")


def test_show_gives_the_directory_and_its_last_day_if_it_has_one(lab, project):
    job = project.submit("--sync pwd")
    directory = project.check(f"flurm logs --follow {job}").strip()
    assert f"JobDir={directory} JobDirExpires=Never\n" in project.check(f"flurm wait {job}; flurm show {job}")
    project.host.check("flurm config set job_directory_days=30")
    try:
        shown = lab.wait_for_output(project.host, f"flurm show {job}", "JobDirExpires=2")
    finally:
        project.host.check("flurm config unset job_directory_days")
    ended = datetime.datetime.fromisoformat(re.search(r"EndTime=(\S+)", shown)[1])
    assert f"JobDir={directory} JobDirExpires={(ended + datetime.timedelta(30)).isoformat()}\n" in shown
    assert project.check(f"flurm sacct -XnP -j {job} -o WorkDir") == f"{directory}\n"


def test_node_that_cannot_unpack_says_so_and_the_retry_moves(lab, project):
    lab.nodes[0].check("install -d -o root /mnt/bob/flurm-jobs")
    result = project.host.run("echo 1 > a; flurm run --sync -w node1 cat a", "bob")
    assert result.exit == 125 and re.search("cannot unpack the code snapshot .* node1: .*denied", result.stdout), result
    assert project.host.check("flurm run --sync --retries 1 'cat a; hostname'", "bob").endswith("1\nnode2\n")


def test_node_removes_the_directory_when_it_has_expired(lab, project):
    node = lab.nodes[1]
    directory = project.check("flurm run --sync -w node2 pwd").strip()
    clock = "import flurm.node.daemon.job_directories as d, itertools, types; days = itertools.count()"
    clock += "; d.time = types.SimpleNamespace(time=lambda: print('day', day := next(days), flush=True) or day * 86400)"
    patch = f"{clock}; import actors.flurmd.steps as s; s.SWEEP_INTERVAL_S = 0.1"
    mounted = project.check("flurm run --sync -w node2 'mkdir data; pwd'").strip()
    node.check(f"mkdir /run/data; touch /run/data/set; chown -R alice /run/data; mount --bind /run/data {mounted}/data")
    held = project.submit("--sync -w node2 --retries 1 --retry-delay 1h 'pwd; false'")
    lab.wait_for_output(project.host, f"flurm scontrol show job {held}", "Restarts=1")
    program = f"{patch}; from flurm.cli.flurmd import main; main()"
    node.spawn(f"python -c {shlex.quote(program)} --foreground --replace", "/run/flurmd.log")
    lab.wait_for_output(node, "cat /run/flurmd.log", "day 40\n", "root")
    assert node.path(directory).exists()
    project.host.check("flurm config set job_directory_days=30")
    lab.wait_for_output(node, "cat /run/flurmd.log /var/log/flurm/*", "Device or resource busy", "root")
    assert node.path("/run/data/set").exists()
    wait_until(lambda: not node.path(directory).exists(), TIMEOUT_S / 2)
    assert node.check(f"cat flurm-jobs/job-{held}-*/train.py", "alice") == "print('version 1')\n"


def test_cluster_without_a_gateway_port_says_how_to_get_one(lab, project):
    project.host.check("flurm config set gateway_port=0")
    try:
        wait_until(lambda: "flurm config set gateway_port=6814" in project.run("flurm submit -H --sync true").stderr)
    finally:
        project.host.check("flurm config set gateway_port=6814")


@pytest.fixture
def three():
    with Network(has_slurm=False) as network:
        yield SeparateHomes(network)


@needs_firewall
def test_laptops_job_runs_with_its_code_after_the_first_controller_is_destroyed(three):
    three.controllers[0].check("flurm remote enable")
    log_in(laptop := add_laptop(three.network), three.controllers[0], "alice")
    project = Project(laptop, "project", USER)
    assert project.check("flurm run --no-sync pwd") == "/mnt/alice\n"
    from_home = laptop.run("cd; flurm run pwd", USER)
    assert from_home.stdout == "/mnt/alice\n" and "the job runs without a snapshot" in from_home.stderr
    assert "cannot enter the working directory /mnt/alice/new " in project.run("flurm run --chdir new pwd").stdout
    for node in three.nodes:
        node.check("mkdir -p ~/new", "alice")
    assert project.check("flurm run --chdir new pwd").endswith("/mnt/alice/new\n")
    # bob's job keeps the nodes from downloading the snapshot while the first controller lives.
    blocker = three.nodes[0].check("flurm submit --parsable -N2 --exclusive sleep 999", "bob").strip()
    three.wait_for_output(three.nodes[0], "flurm queue", " R ")
    job = project.submit(f"-o out.txt {sys.executable} train.py")
    project.check(f"(flurm logs --follow {job} && echo done) >~/follow.out 2>~/follow.err </dev/null &")
    three.wait_for_output(laptop, "cat follow.err", "is pending", USER)
    three.controllers[0].power_off()
    project.write("train.py", "print('version 2')")
    three.nodes[0].check(f"flurm cancel {blocker}", "bob")
    assert three.wait_for_output(laptop, "cat follow.out", "done", USER) == "version 1\ndone\n"
    assert "off or unreachable" not in laptop.check("cat follow.err", USER)
    assert project.check(f"flurm cp {job}:out.txt ~; cat ~/out.txt") == "version 1\n"
    assert project.check(f"flurm run {sys.executable} train.py") == "version 2\n"


def test_submission_fails_unless_a_majority_has_stored_the_snapshot(three):
    project = Project(three.nodes[0], "project")
    for controller in three.controllers[1:]:
        controller.check("touch /var/lib/flurm/code")  # Raft still works, but no snapshot can be stored.
    result = project.run("flurm submit --sync python train.py")
    assert result.exit and "cannot be copied to a majority of the controllers" in result.stderr
    assert project.check("flurm squeue -h") == ""
    three.controllers[1].check("rm /var/lib/flurm/code")
    assert project.check("flurm run --sync python train.py") == "version 1\n"


def test_new_controllers_get_the_snapshots_of_waiting_jobs():
    with Network(has_slurm=False) as network:
        lab = SeparateHomes(network, controllers=1)
        project = Project(lab.nodes[0], "project")
        job = project.submit("--sync --hold python train.py")
        for host in (lab.add_controller("ctl2"), lab.add_controller("ctl3")):
            backup = "flurm backup create /run/b.tgz > /dev/null && tar tf /run/b.tgz"
            lab.wait_for_output(host, backup, ".manifest", "root")
        lab.controllers[0].power_off()
        assert project.check(f"flurm scontrol release {job}; flurm logs --follow {job}") == "version 1\n"
