"""The two setups of docs/administration/power-saving.md, as they stand there, with FLURM's own daemons and commands.

No container engine runs here: `docker` is the stand-in beside this file, and no image is built.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.slurm import roots
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import MUNGE_KEY, PATH, Sandbox
from tests.thorough import thorough_only

HERE = Path(__file__).parent
CLONE = HERE.parents[1]
BLOCKS = re.findall(
    r"^```\w+\n(.*?)^```", (CLONE / "docs/administration/power-saving.md").read_text(), re.MULTILINE | re.DOTALL
)
ENV = {"PATH": f"{HERE}:{PROGRAMS}:{PATH}"}

pytestmark = thorough_only


@pytest.fixture
def machine(request) -> Iterator[Sandbox]:
    if reason := roots.missing():
        pytest.skip(reason)
    with Sandbox(munged=request.param) as sandbox:
        done = sandbox.run("set -e; for each in /var/lib /var/log /var/spool; do mount -t tmpfs tmpfs $each; done")
        assert done.exit == 0, done
        yield sandbox


def typed(machine: Sandbox, lines: str, **env: str) -> str:
    done = machine.run(f"set -e; {lines}", env=ENV | env, cwd=str(CLONE), timeout_s=120)
    assert done.exit == 0, (done, machine.run("tail -n 20 /mnt/*.log $(find /var/l* /var/spool -name '*.log')").stdout)
    return done.stdout


def await_all_gone(machine: Sandbox, **env: str) -> None:
    give_up_s = time.monotonic() + 120
    look = "flurm sinfo -h -o %t; pgrep -fc '[f]lurmd --fore|[f]lurm slurmd' || true"
    while (seen := typed(machine, look, **env).split()) != ["idle~", "0"]:
        assert time.monotonic() < give_up_s, seen
        time.sleep(1)


@pytest.mark.parametrize("machine", [True], indirect=True)
def test_the_first_configuration_works(machine):
    machine.run(f"mount -t tmpfs tmpfs /etc/munge; cp {MUNGE_KEY} /etc/munge/")
    for text in BLOCKS[:3]:
        machine.write(re.search(r"^# (/.*)", text, re.MULTILINE)[1], text)
    assert sorted(typed(machine, BLOCKS[3]).split()) == ["c1", "c2"]
    await_all_gone(machine)


@pytest.mark.parametrize("machine", [False], indirect=True)
def test_containers_are_found_wherever_they_are_started(machine):
    typed(machine, "ip link add docker0 type bridge; ip address add 172.17.0.1/16 dev docker0; ip link set docker0 up")
    assert sorted(typed(machine, BLOCKS[4]).split()[-2:]) == ["box-1", "box-2"]
    conf = {"FLURM_CONF": "/etc/slurm/flurm.toml"}
    typed(machine, "flurm scontrol update nodename=box-[1-2] state=power_down", **conf)
    await_all_gone(machine, **conf)
    assert "NodeAddr=box-1 " in typed(machine, "flurm scontrol show node box-1", **conf)
    typed(machine, "cd /mnt; flurm sbatch --wait -w box-1 -o again --wrap hostname", **conf)
    assert machine.read("/mnt/again") == "box-1\n"
    assert "NodeAddr=172.17.0.4 " in typed(machine, "flurm scontrol show node box-1", **conf)
