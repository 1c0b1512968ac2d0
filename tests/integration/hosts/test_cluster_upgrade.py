"""`flurm upgrade --cluster WHEEL` on a lab whose hosts each have their own installation."""

import json

import pytest

import flurm
from tests.support.hosts.network import Network, needs_hosts
from tests.support.upgrade.packages import Packages
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(1500)]

UNTIL_RELEASED = "srun sh -c 'until [ -e ends ]; do sleep 0.5; done'; srun true"
KEEP_SUBMITTING = "until [ -e ends ]; do sbatch -o /dev/null --wrap 'srun true'; sleep 2; done"
FAILS_ON_THREE = """
import socket as _socket, sys as _sys
if _socket.gethostname() == "three" and _sys.argv[1:2] == ["run"]:
    raise RuntimeError("this build does not start here")
"""
ASK_WITHOUT_CREDENTIAL = """python -c '
from flurm.app.key_installation import HostCredential, Step, call_as_host
from flurm.config import load
call_as_host(load("/etc/flurm/flurm.toml"), HostCredential(), Step.UPGRADE, 1)'"""


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    return Packages(tmp_path_factory.mktemp("packages"))


@pytest.fixture
def lab(packages):
    """The hosts one, two and three, and the login host desk."""
    with Network(packages.directory, has_slurm=False, programs=packages.programs) as network:
        hosts = one, two, three, desk = [network.add(name) for name in ("one", "two", "three", "desk")]
        for host in hosts:
            host.check(f"rm -rf {packages.directory}/hosts/{host.name}")
            packages.mount(host)
        join = one.check("flurm init --with-node | grep -o 'flurm join eyJ.*' | head -1")
        two.check(join)
        three.check(join)
        desk.check(f"flurm join {one.check('flurm nodes token create --role login')}")
        yield hosts


def wait_for(host, condition, user="root"):
    host.check(f"until {condition}; do sleep 0.5; done", user)


def upgrade(host, arguments):
    """Run `flurm upgrade --cluster`, which can take longer than other commands, and return its status and output."""
    status = host.spawn(f"flurm upgrade --cluster {arguments}", "/run/upgrade.log").wait(600)
    return status, host.check("cat /run/upgrade.log")


def versions(host):
    """Return the versions of a user's command and of the node daemon."""
    daemon = json.loads(host.check("flurm versions --node --json"))[0]["version"]
    return host.check("flurm --version", "alice").split()[2], daemon.partition("+")[0]


def test_one_command_upgrades_a_loaded_lab_and_a_host_that_was_off(lab, packages):
    one, two, three, desk = lab
    assert desk.run("python -c 'import newdependency'").exit
    packages.add_dependency("newdependency")
    wheel = packages.build("9.1", requires="newdependency")
    one.check("rm -f ends", "alice")
    for host in (one, two, three):
        one.check(f'sbatch -w {host.name} -o /dev/null --wrap "{UNTIL_RELEASED}"', "alice")
    submitter = desk.spawn(KEEP_SUBMITTING, "submitted.log", "alice")

    assert one.run(f"flurm upgrade --cluster {wheel}", "alice").exit
    assert desk.run(f"flurm upgrade --cluster {wheel}").exit
    assert "no valid credential" in desk.run(ASK_WITHOUT_CREDENTIAL).stderr
    status, output = upgrade(one, wheel)

    assert status == 0 and "4 of 4 hosts run release 9.1+" in output, output
    assert [versions(host) for host in (one, two, three)] == [("9.1", "9.1")] * 3
    desk.check("python -c 'import newdependency'", "alice")
    assert "9.1" in desk.check("flurm --version", "alice")
    wait_for(desk, "[ $(grep -c 'daemon ready' /var/log/flurm/flurmd.log) = 2 ]")
    one.check("touch ends", "alice")
    assert submitter.wait(120) == 0, desk.check("tail submitted.log", "alice")
    wait_for(one, "! squeue -h | grep .")
    wait_for(one, "! sacct -nX -o state | grep -E 'RUNNING|PENDING'")
    assert set(one.check("sacct -anX -o state").split()) == {"COMPLETED"}

    three.power_off()
    status, output = upgrade(one, packages.build("9.2"))
    assert status == 0 and "three: catches up when it is up" in output, output
    three.boot()
    packages.mount(three)
    assert "9.1" in three.check("flurm --version")
    three.check("flurm start")
    wait_for(one, "flurm versions --cluster | grep '4 of 4 hosts run release 9.2'")
    assert versions(three) == ("9.2", "9.2")

    status, output = upgrade(one, "--rollback")
    assert status == 0 and "4 of 4 hosts run release 9.1+" in output, output
    assert [versions(host) for host in (one, two, three)] == [("9.1", "9.1")] * 3
    assert "rolled back already" in upgrade(one, "--rollback")[1]
    assert desk.check("srun -w three hostname", "alice") == "three\n"

    three.check(f"python -m pip install -q --no-deps --no-compile --force-reinstall {packages.wheel}")
    assert flurm.__version__ in three.check("flurm --version")


def test_release_that_fails_on_one_host_is_rolled_back_on_all(lab, packages):
    one, two, three, desk = lab
    original = flurm.__version__, flurm.__version__

    status, output = upgrade(one, packages.build("9.3", {"flurm/release_entry.py": "\nsyntax error"}))
    assert status == 1 and "cannot be imported" in output and "4 of 4 hosts run their previous" in output, output

    status, output = upgrade(one, packages.build("9.4", {"flurm/upgrade/handover.py": FAILS_ON_THREE}))

    assert status == 1 and "this build does not start here" in output, output
    assert [versions(host) for host in (one, two, three)] == [original] * 3
    assert flurm.__version__ in desk.check("flurm --version")
    assert json.loads(one.check("flurm versions --json"))[0]["version"] == flurm.__version__
    assert desk.check("srun -w three hostname", "alice") == "three\n"
