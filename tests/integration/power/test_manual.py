"""Run both setups of docs/administration/power-saving.md verbatim, with FLURM's daemons and commands.

No container engine is involved: `docker` is the fake script beside this file, and no image is built.
"""

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import MUNGE_KEY, PATH, Sandbox
from tests.thorough import thorough_only

REPO_ROOT = Path(__file__).parents[3]
CODE_BLOCKS = re.findall(
    r"^```\w+\n(.*?)^```", (REPO_ROOT / "docs/administration/power-saving.md").read_text(), re.MULTILINE | re.DOTALL
)
ENV = {"PATH": f"{REPO_ROOT}/tests/support/power:{PROGRAMS}:{PATH}"}
PRIVATE_ETC = """mkdir /mnt/upper /mnt/work; cp /etc/passwd /etc/group /etc/hosts /mnt/upper
mount -t overlay -o lowerdir=/etc,upperdir=/mnt/upper,workdir=/mnt/work overlay /etc
for each in /etc/flurm /etc/slurm /etc/munge; do mount --mkdir -t tmpfs -o mode=755 tmpfs $each; done"""

pytestmark = thorough_only


@pytest.fixture
def machine(request) -> Iterator[Sandbox]:
    """Yield a sandbox with empty state directories. The parameter selects whether munged runs."""
    if reason := chroots.unavailable_reason():
        pytest.skip(reason)
    with Sandbox(munged=request.param) as sandbox:
        result = sandbox.run("set -e; for each in /var/lib /var/log /var/spool; do mount -t tmpfs tmpfs $each; done")
        assert result.exit == 0, result
        yield sandbox


def run_shell(machine: Sandbox, lines: str) -> str:
    """Run shell commands in the sandbox, assert that they succeed and return their stdout."""
    result = machine.run(f"set -e; {lines}", env=ENV, cwd=str(REPO_ROOT), timeout_s=120)
    assert result.exit == 0, (
        result,
        machine.run("tail -n 20 /mnt/*.log $(find /var/l* /var/spool -name '*.log')").stdout,
    )
    return result.stdout


def wait_until_powered_down(machine: Sandbox) -> None:
    deadline_s = time.monotonic() + 120
    status_command = "flurm sinfo -h -o %t; pgrep -fc '[f]lurmd --fore|[f]lurm slurmd' || true"
    while (status := run_shell(machine, status_command).split()) != ["idle~", "0"]:
        assert time.monotonic() < deadline_s, status
        time.sleep(1)


@pytest.mark.parametrize("machine", [True], indirect=True)
def test_the_first_configuration_works(machine):
    machine.run(f"mount -t tmpfs tmpfs /etc/munge; cp {MUNGE_KEY} /etc/munge/")
    for text in CODE_BLOCKS[:3]:
        machine.write(re.search(r"^# (/.*)", text, re.MULTILINE)[1], text)
    assert sorted(run_shell(machine, CODE_BLOCKS[3]).split()) == ["c1", "c2"]
    wait_until_powered_down(machine)


@pytest.mark.parametrize("machine", [False], indirect=True)
def test_container_nodes_are_reachable_at_changing_addresses(machine):
    run_shell(machine, PRIVATE_ETC)
    run_shell(
        machine, "ip link add docker0 type bridge; ip address add 172.17.0.1/16 dev docker0; ip link set docker0 up"
    )
    assert sorted(run_shell(machine, CODE_BLOCKS[4]).split()[-2:]) == ["box-1", "box-2"]
    run_shell(machine, "flurm scontrol update nodename=box-[1-2] state=power_down")
    wait_until_powered_down(machine)
    assert "NodeAddr=box-1 " in run_shell(machine, "flurm scontrol show node box-1")
    run_shell(machine, "cd /mnt; flurm sbatch --wait -w box-1 -o again --wrap hostname")
    assert machine.read("/mnt/again") == "box-1\n"
    assert "NodeAddr=172.17.0.4 " in run_shell(machine, "flurm scontrol show node box-1")
