"""topology.yaml with Slurm's and FLURM's clients and node daemons. The output formats are those of Slurm 26.05."""

from collections.abc import Iterator

import pytest

from tests.support.config.topologies import TOPOLOGY_YAML
from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

CONF = slurm_conf() + "SlurmctldParameters=enable_configless\nPartitionName=gpu Nodes=ALL Topology=racks\n"
FILE = "/etc/slurm/topology.yaml"
SWITCHES = """\
SwitchName=root Level=1 LinkSpeed=0 Nodes=n[1-4] Switches=s[1-2],s3
SwitchName=s1 Level=0 LinkSpeed=0 Nodes=n1
SwitchName=s2 Level=0 LinkSpeed=0 Nodes=n3
SwitchName=s3 Level=0 LinkSpeed=0 Nodes=n[2,4]
"""


class TopologyCluster(FlurmCluster):
    """A cluster in which a slurmd (n2) and a configless flurmd (n4) name their switch with --conf."""

    def start(self) -> None:
        self.sandbox.write(FILE, TOPOLOGY_YAML)
        self.sandbox.run(f"mount -t tmpfs tmpfs /etc/munge && cp {MUNGE_KEY} /etc/munge/munge.key")
        self.flurm = start_flurm(self.sandbox, CONF, nodes=())
        for node in ("n1", "n3"):
            start_real_slurmd(self.sandbox, node, CONF, foreign=True)
        slurmd = ["slurmd", "-D", "--conf", "Topology=fabric:root:s3,racks:b2", "-N"]
        self.sandbox.spawn([*slurmd, "n2"], f"{CLUSTER_DIR}/n2.out.log", foreign=True)
        flurmd = [str(PROGRAMS / "flurm"), *slurmd, "n4", "--conf-server", "127.0.0.1:6817"]
        self.sandbox.spawn(flurmd, f"{CLUSTER_DIR}/n4.out.log")

    def scontrol(self, is_own: bool, args: str) -> str:
        result = self.sandbox.run(f"{PROGRAMS}/flurm scontrol {args}") if is_own else self.client(f"scontrol {args}")
        return result.stdout + result.stderr


@pytest.fixture(scope="module")
def site() -> Iterator[TopologyCluster]:
    if reason := skip_reason("26.05"):
        pytest.skip(reason)
    with TopologyCluster("26.05") as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        ("topology", SWITCHES),
        ("topology fabric switch=s1", "SwitchName=s1 Level=0 LinkSpeed=0 Nodes=n1\n"),
        ("topology racks node=n1,n2", "AggregatedBlock=b[1-2] BlockIndex=3 Nodes=n[1-4] BlockSize=4\n"),
        ("topology unit=s1 node=n3", "scontrol: error: Topology information contains no switch named s1 with nodes n3"),
        ("topoconf", "%YAML 1.1\n---\n- topology: fabric\n  cluster_default: true\n  block: {}\n"),
    ],
)
def test_both_clients_show_the_same_topology(site: TopologyCluster, args: str, expected: str) -> None:
    output = site.scontrol(False, f"show {args}")
    assert output.startswith(expected) and site.scontrol(True, f"show {args}") == output


def test_jobs_stay_in_a_block_and_get_their_topology_address(site: TopologyCluster) -> None:
    assert "Topology=racks" in site.scontrol(False, "show partition gpu")
    result = site.client("srun -p gpu -N2 -w n1 printenv SLURM_TOPOLOGY_ADDR")
    assert sorted(result.stdout.split()) == ["root.s1.n1", "root.s2.n3"], result
    assert site.client("srun -w n4 printenv SLURM_TOPOLOGY_ADDR").stdout == "root.s3.n4\n"


def test_wrong_file_leaves_the_running_topology_in_place(site: TopologyCluster) -> None:
    site.sandbox.write(FILE, TOPOLOGY_YAML.replace("s[1-2]", "s[1-9]"))
    output = site.scontrol(True, "reconfigure")
    site.sandbox.write(FILE, TOPOLOGY_YAML)
    assert "topology.yaml:8: " in output
    assert site.scontrol(False, "show topology") == SWITCHES


@pytest.mark.parametrize(("is_own", "name"), [(False, "fabric"), (True, "any")])
def test_updates_appear_in_the_listings(site: TopologyCluster, is_own: bool, name: str) -> None:
    assert site.scontrol(is_own, f"update PartitionName=debug Topology={name}") == ""
    assert f"   Topology={name}\n" in site.scontrol(is_own, "show partition debug")
    assert site.scontrol(is_own, "update NodeName=n1 Topology=fabric:s1,racks:b1") == ""
    assert "   Topology=fabric:s1,racks:b1\n" in site.scontrol(is_own, "show node n1")
    assert "topology configuration is not available" in site.scontrol(is_own, "update NodeName=n1 Topology=x:y")
