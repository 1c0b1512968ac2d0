"""The tutorial on experiments runs as written, from a laptop, on three hosts with FLURM and simulated GPUs."""

import re
import tempfile
from pathlib import Path

import pytest

from tests.support.hosts.gpus import WITH_LIBRARIES, install_gpus
from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.machines import Machines
from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.transcripts import ROOT
from tests.support.venvs import WHEELS, needs_wheels, pyproject, write_wheel
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(1500)]
PAGE = (ROOT / "docs/user-guide/experiments.md").read_text()
STEPS = re.findall(r"^\$ (.*)\n((?:(?!\$ |```).*\n)*)", PAGE, re.M)
SCRIPT = re.search(r"(?s)```bash\n(.*?)```", PAGE)[1]
NAMES = ("gpu1", "gpu2", "gpu3")
PREPARE = "import pathlib; pathlib.Path('tokens').write_text(pathlib.Path('corpus/text').read_text())"
STAND_IN = """
import argparse, json, pathlib, torch

parser = argparse.ArgumentParser()
parser.add_argument("--lr", default="1e-3")
parser.add_argument("--seed", default="1")
args = parser.parse_args()
loss = LOSSES[args.lr, args.seed]
print(f"loss {loss:.3f}")
pathlib.Path("metrics.json").write_text(json.dumps({"loss": loss}))
"""


def normalize(output):
    """Return the lines without what depends on the node and on the rounding of its CPU."""
    return re.sub(r"(?<=on gpu)\d|(?<=\.\d{3})\d+", "", output).splitlines()


def build_lab(network, disk):
    def prepare(host):
        install_gpus(host, 0)
        host.check(f"mkdir -p {disk}/{host.name} /var/lib/homes; mount --bind {disk}/{host.name} /var/lib/homes")
        host.check("echo GLOO_SOCKET_IFNAME=eth0 >> /etc/environment")  # A host's name leads to its loopback address.
        return WITH_LIBRARIES

    lab = Machines(network, *NAMES, prepare=prepare)
    lab.wait_for_voters("gpu1", *NAMES)
    lab["gpu1"].check("flurm remote enable")
    return lab


@pytest.fixture
def disk():
    """A directory that all hosts see, with room for their homes."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        Path(directory).chmod(0o755)
        yield Path(directory)


@pytest.fixture
def lab(disk):
    with Network(disk, has_slurm=False) as network:
        yield build_lab(network, disk)


@pytest.fixture
def project(lab):
    log_in(laptop := add_laptop(lab.network), lab["gpu1"], "alice")
    project = Project(laptop, "project", USER)
    project.write("corpus/text", "hello")
    project.write("prepare.py", PREPARE)
    return project


def follow_steps(project):
    project.check("uv lock -q")
    for command, shown in STEPS:
        print(output := project.check(command))
        expected = normalize(shown)
        assert [line for line in normalize(output) if line in expected] == expected, output


@in_lab("docs/user-guide/experiments.md")
def test_commands_work_with_a_small_package_in_place_of_pytorch(project, disk):
    """Each node would otherwise unpack several gigabytes."""
    write_wheel(disk / "wheels", "torch", "1")
    project.write("pyproject.toml", pyproject(disk / "wheels", "torch"))
    losses = {(lr, seed): float(loss) for lr, seed, loss in re.findall(r"(\S+) +(\d) +COMPLETED +(\S+)", PAGE)}
    project.write("train.py", f"LOSSES = {losses}{STAND_IN}")
    project.write("train.sh", re.sub(r"srun .*", "srun python train.py", SCRIPT))
    follow_steps(project)


@needs_wheels
def test_tutorial_works_and_a_rerun_outlives_an_edit_and_the_leader(lab, project):
    project.write("pyproject.toml", pyproject(WHEELS, "numpy", "torch"))
    project.write("train.py", re.search(r"(?s)```python\n(.*?)```", PAGE)[1])
    project.write("train.sh", SCRIPT)
    follow_steps(project)

    first = project.check("flurm logs --tail 1 2_4")
    project.write("train.py", "print('edited')")
    lab["gpu2"].check("flurm cluster transfer-leadership gpu2")
    lab["gpu2"].power_off()
    assert project.check("flurm logs --follow $(flurm rerun --parsable --exclude gpu2 2_4)").endswith(first)
