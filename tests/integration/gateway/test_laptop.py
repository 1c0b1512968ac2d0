"""A user works from a laptop on a joined cluster with default settings."""

import json
import re
import shlex

import pytest

from tests.support.hosts.gpu_lab import GpuLab
from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.sessions import in_background
from tests.support.install.fake_macos import create_macos_python
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(600)]

API_SCRIPT = """
import os, flurm
assert not hasattr(os, "pidfd_open")
job = flurm.submit("echo $GREETING from $(id -un)", env={"GREETING": "hello"})
assert job.wait() == 0
print(job.output(), end="")
waiting = flurm.submit("sleep 999")
assert [info.id for info in flurm.jobs(user="alice")] == [waiting.id]
waiting.cancel()
waiting.wait()
print(waiting.state)
try:
    flurm.map(abs, [1])
except flurm.Error as error:
    print(error)
"""


@pytest.fixture(scope="module")
def macos_python(tmp_path_factory):
    (directory := tmp_path_factory.mktemp("macos")).chmod(0o755)
    return create_macos_python(directory)


@pytest.fixture(scope="module")
def network(macos_python):
    with Network(macos_python.parents[1], has_slurm=False) as hosts:
        yield hosts


@pytest.fixture(scope="module")
def lab(network):
    lab = GpuLab(network)
    assert "remote access is off" in lab.nodes["gpu1"].run("flurm login --laptop", "alice").stderr
    lab.controller.check("flurm remote enable")
    return lab


@pytest.fixture(scope="module")
def laptop(network, lab):
    laptop = add_laptop(network)
    assert "as alice" in log_in(laptop, lab.nodes["gpu1"], "alice", "--name lab")
    return laptop


def test_job_runs_as_the_cluster_user_and_streams_its_output(laptop):
    result = laptop.run("flurm run --gpus 1 'id -un; echo $CUDA_VISIBLE_DEVICES; exit 3'", USER)
    assert (result.stdout, result.exit) == ("alice\n0\n", 3)


def test_job_that_appends_to_a_file_on_its_node_streams_only_its_own_output(laptop):
    run = "flurm run --nodelist gpu1 --output kept.out --open-mode append echo"
    assert laptop.check(f"{run} first; {run} second", USER) == "first\nsecond\n"


def test_job_gets_the_login_environment_and_only_the_named_variables(lab, laptop):
    lab.check("echo export FROM_PROFILE=yes > .profile; cp .profile .bash_profile", "alice")
    command = "SECRET=1 NAMED=2 flurm run --env NAMED --env GIVEN=a,b 'echo $FROM_PROFILE/$SECRET/$NAMED/$GIVEN $HOME'"
    assert laptop.check(command, USER) == "yes//2/a,b /mnt/alice\n"


def test_everyday_commands_show_the_clusters_users(lab, laptop):
    mine, other = (
        laptop.check("flurm submit --parsable --gpus 1 sleep 999", USER).strip(),
        lab.submit("bob", "sleep 999"),
    )
    lab.wait_for_jobs("", ["RUNNING"] * 2)
    assert laptop.check("flurm queue --me -ho '%i %u'", USER) == f"{mine} alice\n"
    assert laptop.check("flurm queue -u bob -ho '%i %u'", USER) == f"{other} bob\n"
    assert re.search(rf"{mine} +alice", laptop.check("flurm gpus", USER))
    assert "alice" in laptop.check(f"flurm show {mine}", USER)
    assert "2 running" in laptop.check("flurm status", USER)
    assert "gpu2" in laptop.check("flurm nodes list", USER)
    laptop.check("flurm plan; flurm quota show; flurm stats; flurm notify list; flurm sinfo; flurm cancel --me", USER)
    lab.wait_for_jobs("", [other], "%i")
    lab.cancel_all_jobs()


def test_failed_job_can_be_explained_and_retried(laptop):
    job_id = laptop.check("flurm submit --parsable 'echo broken; exit 1'", USER).strip()
    assert laptop.run(f"flurm wait {job_id}", USER).exit == 1
    assert "broken" in laptop.check(f"flurm why {job_id}", USER)
    wait_until(lambda: "FAILED" in laptop.check(f"flurm sacct -Xn -j {job_id} -o state", USER), TIMEOUT_S)
    again = laptop.check(f"flurm retry --parsable {job_id}", USER).strip()
    assert laptop.check(f"flurm logs --follow {again}", USER) == "broken\n"
    assert laptop.check(f"flurm logs --tail 1 {job_id}", USER) == "broken\n"
    assert re.search(rf"(?m)^ *{job_id} .*FAILED", laptop.check("flurm history", USER))


def test_another_users_job_can_be_neither_read_nor_cancelled(lab, laptop):
    job_id = lab.submit("bob", "'echo private; sleep 999'")
    wait_until(lambda: lab.check(f"flurm logs {job_id}", "bob") == "private\n", TIMEOUT_S)
    for command in ("logs", "cancel"):
        result = laptop.run(f"flurm {command} {job_id}", USER)
        assert result.exit and "private" not in result.stdout
    assert lab.jobs() == ["RUNNING"]
    lab.cancel_all_jobs()


def test_python_api_and_commands_need_nothing_of_linux(laptop, macos_python):
    lines = laptop.check(f"{macos_python} -c {shlex.quote(API_SCRIPT)}", USER).splitlines()
    assert lines[:2] == ["hello from alice", "CANCELLED"] and "need a host of the cluster" in lines[2]
    assert laptop.check(f"{macos_python} -m flurm.cli.main run echo hi", USER) == "hi\n"


def test_commands_that_need_a_cluster_host_say_so(laptop):
    for command in ("srun hostname", "sbatch --wrap true", "scontrol token", "login"):
        result = laptop.run(f"flurm {command}", USER)
        assert result.exit and re.search("host of the cluster|cluster host", result.stderr), result.stderr


def test_second_login_is_selected_revoked_and_logged_out(lab, laptop):
    laptop.check(f"{lab.controller.check('flurm login --user bob').strip()} --name other", USER)
    assert laptop.check("flurm run id -un; FLURM_CLUSTER=lab flurm run id -un", USER) == "bob\nalice\n"
    assert re.search(r"\* +other +bob", laptop.check("flurm remote list", USER))
    assert laptop.check("stat -c %a .config/flurm/clusters/other.json", USER) == "600\n"
    (credential,) = json.loads(lab.check("flurm remote credentials --json", "bob"))
    lab.check(f"flurm remote revoke {credential['id']}", "bob")
    assert "revoked" in laptop.run("flurm queue", USER).stderr
    laptop.check("flurm logout; flurm remote use lab; flurm queue", USER)
    assert "other" not in laptop.check("flurm remote list", USER)


def test_plain_login_prints_the_link_and_a_command_for_the_laptop(lab):
    result = lab.nodes["gpu2"].run("flurm login", "carol")
    assert re.fullmatch(r"http://\S+/login#\S+\n", result.stdout)
    assert re.search(r"flurm login https://10.0.0.1:6814 --code \w{48}\n", result.stderr)


def test_run_says_that_its_job_continues_when_the_login_ends(lab, laptop):
    log_in(laptop, lab.nodes["gpu1"], "carol", "--name brief")
    with in_background(laptop, USER, "exec flurm run 'echo started; sleep 999'") as run:
        run.wait_for("started")
        lab.controller.check("flurm remote revoke --user carol")
        run.wait_for("which was not cancelled.*\n.*`flurm login --laptop` on a host")
    assert lab.jobs() == ["RUNNING"]
    lab.cancel_all_jobs()
    laptop.check("flurm logout; flurm remote use lab", USER)


def test_login_works_only_while_remote_access_is_on(lab, laptop):
    lab.controller.check("flurm remote disable")
    wait_until(lambda: "remote access is off" in laptop.run("flurm queue", USER).stderr, TIMEOUT_S)
    lab.controller.check("flurm remote enable")
    laptop.check("flurm queue", USER)


def test_commands_continue_after_the_loss_of_the_controller_that_they_use(lab, laptop):
    """This comes late, because the first controller does not return."""
    for name in ("ctl2", "ctl3"):
        lab.add_controller(name)
    script = "echo before; until [ -e /mnt/alice/go ]; do sleep 0.1; done; echo after"
    laptop.check(f"(flurm run '{script}' && echo done) >run.out 2>run.err </dev/null &", USER)
    wait_until(lambda: laptop.check("cat run.out", USER) == "before\n", TIMEOUT_S)
    lab.controller.power_off()
    assert laptop.check("flurm run echo new", USER) == "new\n"
    assert re.search("controllers.*,.*,", laptop.check("flurm status", USER))
    lab.check("touch go", "alice")
    wait_until(lambda: laptop.check("cat run.out", USER) == "before\nafter\ndone\n", TIMEOUT_S)


def test_new_login_names_a_controller_that_works(network, laptop):
    """The previous test has powered off the first controller. A controller's own commands never try that one."""
    controller = next(host for host in network.hosts if host.name == "ctl2")
    assert "as bob" in log_in(laptop, controller, "bob", "--name later")
