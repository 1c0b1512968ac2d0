"""A two-node job runs again after a power loss that heartbeats have not detected."""

import pytest

from tests.thorough import thorough_only

pytestmark = thorough_only

SCRIPT = """#!/bin/sh
#FLURM --retries=1 --retry-on=node-failure {options}
[ $SLURM_RESTART_COUNT ] && exit 0
echo $SLURMD_NODENAME
until [ -e peer-lost ]; do sleep 0.1; done
exit 1
"""


@pytest.fixture(scope="module")
def flurm_cluster_options():
    return {"nodes": 3}


@pytest.mark.parametrize(("options", "is_batch_host"), [("", False), ("--fence", False), ("--fence", True)])
def test_job_runs_again_on_the_remaining_nodes(flurm_cluster, tmp_path, options, is_batch_host):
    job = flurm_cluster.submit(SCRIPT.format(options=options), chdir=tmp_path, nodes=2)
    host = next(job.follow()).strip()
    busy = [node.name for node in flurm_cluster.nodes() if node.state in ("MIXED", "ALLOCATED")]
    flurm_cluster.fail_node(next(name for name in busy if (name == host) == is_batch_host), mark_down=False)
    (tmp_path / "peer-lost").touch()
    assert job.wait(60) == 0
