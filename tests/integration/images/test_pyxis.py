"""A plugin named pyxis keeps the container options, whichever client has taken them."""

from pathlib import Path

import pytest

from tests.support.hosts.network import Network, needs_hosts
from tests.support.spank.spank_cluster import build_plugin
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
OPTIONS = "--container-image nvcr.io#nvidia/pytorch --no-container-mount-home"
SHOW = "printenv PYXIS_IMAGE PYXIS_HOME"


@pytest.fixture(scope="module")
def host():
    with Network(has_slurm=False) as network:
        host = network.add("lab")
        build_plugin(Path(__file__).with_name("pyxis_stand_in.c"), host.path("/run/spank_pyxis.so"))
        host.check("mkdir /etc/flurm; cd /etc/flurm; echo 'required /run/spank_pyxis.so' > plugstack.conf")
        host.check("echo '[flurm]' > /etc/flurm/flurm.toml; flurm start")
        yield host


@pytest.mark.parametrize(
    "command",
    [
        f"flurm srun {OPTIONS} {SHOW}",
        f"flurm sbatch -QW -o out {OPTIONS} --wrap '{SHOW}'; cat out",
        f"flurm run {OPTIONS} {SHOW}",
    ],
    ids=["srun", "sbatch", "run"],
)
def test_pyxis_gets_the_options(host, command):
    result = host.run(command)
    assert (result.stdout, result.stderr) == ("nvcr.io#nvidia/pytorch\nno\n", "")
