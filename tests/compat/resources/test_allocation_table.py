"""Each generated request gets the allocation of Slurm 22.05 or 24.11, unless it is listed here with a reason.

The two releases also differ from each other.
"""

import re

import pytest

from tests.support.accounting.sandbox import Deployment, accounting_skip_reason
from tests.support.resources import allocation_table
from tests.support.scheduling.scenario import REAL_SLURM
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
DIFFERENT_CORE_IDS = (25, 32, 57, 132, 177, 184, 199, 220)
"""Zero-based table rows with the same nodes, core counts and GPUs but other cores. FLURM prefers lower sockets."""
KNOWN_DIFFERENCES = {
    "Slurm gives fewer GPUs than --gpus-per-socket times --sockets-per-node": (2, 11, 100),
    "FLURM selects the first of equally suitable nodes": (30, 79, 80, 112, 133),
    "FLURM selects the lowest of equally suitable GPUs, on the fewest sockets": (10, 67, 97, 140, 212),
    "FLURM fills the first or the required node; Slurm leaves more to the other": (47, 76, 93, 113, 190),
    "Slurm puts more tasks on a node than --ntasks-per-gpu or --ntasks-per-node allow": (151, 209, 226),
    "Slurm leaves CUDA_VISIBLE_DEVICES unset in steps of an exclusive job; FLURM lists all its GPUs": (12, 78),
}


def run_or_skip(daemons, release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    return allocation_table.run_requests(daemons, release)


@pytest.mark.parametrize("nodes", ["flurmd", "slurmd"])
def test_nodes_cores_memory_and_gpus_match_slurm(nodes):
    actual, requests = (
        run_or_skip(Deployment("embedded", controller="flurm", nodes=nodes), "24.11"),
        allocation_table.generate_requests(),
    )
    goldens = [allocation_table.load_recorded(release) for release in ("22.05", "24.11")]

    def find_mismatches(normalise=str):
        return {
            key for key, text in actual.items() if all(normalise(text) != normalise(golden[key]) for golden in goldens)
        }

    assert (
        find_mismatches()
        == {requests[n] for rows in (DIFFERENT_CORE_IDS, *KNOWN_DIFFERENCES.values()) for n in rows} & actual.keys()
    )
    assert find_mismatches(lambda text: re.sub(r"CPU_IDs=\S+", "", text)).isdisjoint(
        requests[n] for n in DIFFERENT_CORE_IDS
    )


@pytest.mark.goldens
@pytest.mark.parametrize("release", ["22.05", "24.11"])
def test_real_slurm_still_matches_golden(release):
    assert run_or_skip(REAL_SLURM, release) == allocation_table.load_recorded(release)
