"""SlurmctldAddr: clients and slurmd reach the controller at a virtual IP that site scripts manage."""

import pytest

from tests.support.slurm.flurm_cluster import FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

ADDRESS = "10.77.0.50"


class VirtualIpCluster(FlurmCluster):
    def start(self):
        for name, verb in (("on", "add"), ("off", "delete")):
            program = f"#!/bin/sh\nip address {verb} {ADDRESS}/24 dev v0\n"
            self.sandbox.write(f"{CLUSTER_DIR}/{name}", program, mode=0o755)
        super().start()


@thorough_only
@pytest.mark.keys("SlurmctldAddr", "SlurmctldPrimaryOnProg", "SlurmctldPrimaryOffProg")
def test_virtual_ip_exists_only_while_controller_is_leader():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    lines = (
        "SlurmctldHost=ctl(10.77.0.1)", f"SlurmctldAddr={ADDRESS}",
        f"SlurmctldPrimaryOnProg={CLUSTER_DIR}/on", f"SlurmctldPrimaryOffProg={CLUSTER_DIR}/off",
    )  # fmt: skip
    with VirtualIpCluster("22.05", lines, slurmd=True) as site:
        assert site.client("srun -N2 echo here", "alice").stdout.split() == ["here"] * 2
        assert ADDRESS in site.client("ip address").stdout
        site.client("scontrol shutdown slurmctld")
        site.flurm.controller.wait(30)
        assert ADDRESS not in site.client("ip address").stdout
