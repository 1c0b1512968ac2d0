"""FLURM's srun follows the step settings in slurm.conf."""

import pytest

from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
CONF = ("MpiDefault=pmi2", "SrunPortRange=41000-41099", "SrunProlog=/mnt/root/before", "SrunEpilog=/mnt/root/after")


@thorough_only
@pytest.mark.keys("MpiDefault", "SrunPortRange", "SrunProlog", "SrunEpilog")
def test_srun_uses_configured_mpi_port_range_prolog_and_epilog():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with FlurmCluster("22.05", CONF) as cluster:
        for name in ("before", "after"):
            cluster.sandbox.write(f"/mnt/root/{name}", f"#!/bin/sh\necho {name}\n", mode=0o755)
        srun = f"FLURM_CONF={CLUSTER_DIR}/flurm.toml {PROGRAMS}/flurm srun"
        output = cluster.client(f"{srun} printenv PMI_SIZE SLURM_SRUN_COMM_PORT").stdout
    before, size, port, after = output.split()
    assert (before, size, after) == ("before", "1", "after") and 41000 <= int(port) <= 41099
