"""Users stay apart on a joined cluster with default settings, whatever uids its hosts give them."""

import pytest

from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import Network, needs_hosts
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
def rename_bob(lab):
    """Give bob's uid to erin on some hosts until the test ends. The home directory stays."""
    changed = []

    def rename(*hosts, old="bob", new="erin"):
        for host in hosts:
            host.check(f"sed -i s/^{old}:/{new}:/ /etc/passwd; sleep 0.2")
        changed.extend(hosts)

    yield rename
    rename(*changed.copy(), old="erin", new="bob")


def test_command_line_and_variables_are_shown_only_to_the_owner_and_root(lab):
    host = lab.controllers[0]
    job = host.check("flurm submit --parsable --env A=secret 'B=secret srun env C=secret sleep 999'", "alice").strip()
    lab.wait_for_output(host, f"sacct -j {job}", f"{job}.0")
    views = [
        "squeue -t all -o %all", "squeue --json", "scontrol show job", f"scontrol --json show step {job}",
        "sacct -a -P -o ALL", "sacct -a --json", f"flurm show {job}", f"flurm why {job}", "flurm queue --json",
        "flurm history --user alice --json", f"curl -s http://localhost:9090/jobs/{job}",
    ]  # fmt: skip
    try:
        assert [view for view in views if "secret" in host.run(view, "bob").stdout] == []
        for user in ("alice", "root"):
            assert host.check(f"sacct -j {job} -P -o SubmitLine", user).count("secret") == 4
    finally:
        host.check(f"scancel {job}")


def test_user_with_the_same_uid_on_another_host_is_another_user(lab, rename_bob):
    job = lab.controllers[0].check("flurm submit --parsable -w node2 echo private", "bob").strip()
    lab.controllers[0].check(f"flurm wait {job}")
    rename_bob(node := lab.nodes[0])
    assert "the job belongs to another user" in node.run(f"flurm logs {job}", "bob").stderr
    assert node.check("flurm run id -un", "bob") == "erin\n"
    assert "private" not in node.check("sacct -aP -o SubmitLine", "bob")


def test_node_on_which_the_uid_is_another_user_runs_none_of_his_jobs(lab, rename_bob):
    host = lab.controllers[0]
    rename_bob(lab.nodes[0])
    assert host.run("srun --immediate=5 -w node1 touch ran", "bob").exit  # The node may not have reported yet.
    job = host.check("flurm submit --parsable -w node1 touch ran", "bob").strip()
    lab.wait_for_output(host, f"flurm why {job}", "bob has no account on node1", "bob")
    host.check(f"scancel {job}; flurm wait {job} || true")
    lab.nodes[0].check("test ! -e /mnt/bob/ran")


def test_new_account_with_a_reused_uid_works_and_inherits_nothing(lab, rename_bob):
    project = Project(lab.controllers[0], "idea", "bob")
    project.write("idea.txt", "secret")
    failed = project.submit("--sync --env TOKEN=secret 'cat idea.txt; exit 1'")
    held = project.submit("--hold 'echo secret'")
    project.run(f"flurm wait {failed}")
    rename_bob(*lab.controllers, *lab.nodes)
    erin = lab.controllers[0]
    for command in (
        f"flurm retry {failed}", f"flurm logs {failed}", f"flurm cp {failed}:idea.txt copy", f"scancel {held}",
        f"flurm clean {failed}", f"scontrol release {held}",
        f"scontrol requeue {failed}", f"scontrol write batch_script {held} -",
    ):  # fmt: skip
        result = erin.run(command, "bob")
        assert result.stderr and "secret" not in result.stdout and "copy" not in erin.check("ls", "bob"), result
    assert erin.check(f"squeue -h -t all -j {failed},{held} -o %T").split() == ["FAILED", "PENDING"]
    assert "job-" not in erin.check("flurm clean", "bob")
    assert f"job-{failed}-" in erin.check("flurm clean --user erin")
    assert project.check("flurm run --sync id -un") == "erin\n"
    own = wait_until(lambda: "COMPLETED" in (text := erin.check("flurm history", "bob")) and text, 30)
    assert "FAILED" not in own and "secret" not in erin.check("sacct -a -P -o ALL; scontrol show job", "bob")
    erin.check(f"scontrol release {held}")
    lab.wait_for_output(erin, f"flurm why {held}", "bob has no account on node", "root")
    erin.check(f"scancel {held}")


@needs_firewall
def test_deleted_account_loses_its_laptop(lab):
    host, laptop = lab.controllers[0], add_laptop(lab.network)
    host.check("flurm remote enable")
    log_in(laptop, host, "bob")
    laptop.check("flurm queue", USER)
    host.check("cp /etc/passwd /run/passwd; sed -i /^bob:/d /etc/passwd")
    try:
        wait_until(lambda: "the account bob has been removed" in laptop.run("flurm queue", USER).stderr, 30)
    finally:
        host.check("cp /run/passwd /etc/passwd")
