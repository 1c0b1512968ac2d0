"""A site whose clients and slurmd know the controller by an address that its own programs set up (SlurmctldAddr)."""

import pytest

from tests.slurm.flurm_cluster import FlurmCluster
from tests.slurm.sandbox import CLUSTER_DIR
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

ADDRESS = "10.77.0.50"


class Site(FlurmCluster):
    def start(self):
        for name, verb in (("on", "add"), ("off", "delete")):
            program = f"#!/bin/sh\nip address {verb} {ADDRESS}/24 dev v0\n"
            self.sandbox.write(f"{CLUSTER_DIR}/{name}", program, mode=0o755)
        super().start()


@thorough_only
@pytest.mark.keys("SlurmctldAddr", "SlurmctldPrimaryOnProg", "SlurmctldPrimaryOffProg")
def test_the_address_is_there_for_as_long_as_the_controller_leads():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    lines = (
        "SlurmctldHost=ctl(10.77.0.1)", f"SlurmctldAddr={ADDRESS}",
        f"SlurmctldPrimaryOnProg={CLUSTER_DIR}/on", f"SlurmctldPrimaryOffProg={CLUSTER_DIR}/off",
    )  # fmt: skip
    with Site("22.05", lines, slurmd=True) as site:
        assert site.client("srun -N2 echo here", "alice").stdout.split() == ["here"] * 2
        assert ADDRESS in site.client("ip address").stdout
        site.client("scontrol shutdown slurmctld")
        site.flurm.controller.wait(30)
        assert ADDRESS not in site.client("ip address").stdout
