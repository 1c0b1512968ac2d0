"""Steps and sbcast under the non-default combinations of AuthType and CredType that sites use."""

import pytest

from tests.support.slurm.auth_sandboxes import sandbox_for
from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.real_slurmd import start_real_slurmd, wait_for_node_state
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm


@thorough_only
@pytest.mark.parametrize(
    ("release", "lines"),
    [
        ("22.05", "CredType=cred/none"),
        ("22.05", "AuthType=auth/none CredType=cred/none"),
        ("24.11", "AuthType=auth/slurm"),
    ],
)
def test_steps_and_bcast_work_on_slurmd_and_flurmd(release: str, lines: str) -> None:
    text, foreign = slurm_conf(extra_lines=tuple(lines.split())), release != "22.05"
    with sandbox_for(release) as box:
        start_flurm(box, text, nodes=("n2",))
        start_real_slurmd(box, "n1", text, foreign)
        box.write("/mnt/alice/script", "#!/bin/sh\necho sent\n", "alice", 0o755)
        for node in ("n1", "n2"):
            wait_for_node_state(box, node, foreign=foreign)
            result = box.run(f"srun -w {node} --bcast=/mnt/alice/on.{node} ./script", "alice", foreign=foreign)
            assert result.stdout == "sent\n", (node, result)
