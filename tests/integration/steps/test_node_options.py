"""Options of `flurm slurmd`, and the MPI settings that reach a node's tasks."""

import json
import time
from pathlib import Path

import pytest

from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.steps import two_node_cluster
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
LIBRARY = f"{CLUSTER_DIR}/site-pmix.so"
CONF = f"""\
MpiParams=ports=12000-12002,pmix_library={LIBRARY}
CommunicationParameters=disable_http
SlurmdPidFile={CLUSTER_DIR}/%n.pid
SlurmdLogFile={CLUSTER_DIR}/%n.log
GresTypes=gpu
NodeName=n3 NodeAddr=ctl Port=7003 CPUs=999 Gres=gpu:a100:1
"""


@pytest.fixture(scope="module")
def site():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(two_node_cluster, "CONF", two_node_cluster.CONF + CONF)
        with two_node_cluster.TwoNodeCluster() as cluster:
            cluster.write("/etc/slurm/gres.conf", "NodeName=n3 Name=gpu Type=a100 File=/dev/zero\n")
            yield cluster


def test_flurm_srun_reserves_the_requested_ports(site):
    assert site.check_output("flurm srun --resv-ports=3 printenv SLURM_STEP_RESV_PORTS") == "12000-12002\n"
    assert site.check_output("flurm srun --resv-ports=0 sh -c 'echo $SLURM_STEP_RESV_PORTS'") == "\n"


@pytest.mark.parametrize("command", ["srun {} true", "salloc {} true", "sbatch {} --wrap true"])
def test_more_ports_than_the_range_has_are_refused(site, command):
    assert "more ports than can be reserved" in site.try_run("flurm " + command.format("--resv-ports=4")).stderr


@pytest.mark.keys("MpiParams.pmix_library")
def test_pmix_uses_the_configured_library_and_variables(site):
    command = "flurm srun --mpi=pmix -w n1 printenv FIRST SECOND"
    assert LIBRARY in site.try_run(command).stderr
    installed = next(Path("/usr/lib").glob("*/libpmix.so.2"))
    site.write("/etc/slurm/mpi.conf", "PMIxEnv=FIRST=1;SECOND=a=b\n")
    site.check_output(f"ln -s {installed} {LIBRARY}; flurm scontrol reconfigure", "root")
    site.wait_until(command)
    assert site.check_output(command) == "1\na=b\n"


def test_disable_http_applies_to_nodes(site):
    empty_reply, connection_reset = 52, 56
    assert site.try_run("curl --noproxy '*' n1:6818/livez").exit in (empty_reply, connection_reset)


def test_slurmd_prints_its_gres(site):
    output = site.check_output("flurm slurmd -G -N n3 2>&1", "root")
    assert output == "Gres Name=gpu Type=a100 File=/dev/zero Count=1\n"


def test_slurmd_registers_with_the_values_of_its_options(site):
    start_s, conf = int(time.time()), "/etc/slurm/n3.conf"
    options = "-b --extra rack7 --instance-id i-1 --instance-type large --parameters config_overrides"
    site.check_output(f"grep -v config_overrides /etc/slurm/slurm.conf > {conf}", "root")
    site.check_output(f"FLURM_CONF={CLUSTER_DIR}/flurm.toml flurm slurmd -f {conf} -N n3 {options}", "root")
    site.wait_until("scontrol show node n3 | grep Extra=rack7")
    node = json.loads(site.check_output("flurm scontrol --json show node n3"))["nodes"][0]
    assert (node["instance_id"], node["instance_type"]) == ("i-1", "large")
    assert node["boot_time"]["number"] >= start_s
