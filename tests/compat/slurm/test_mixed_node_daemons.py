"""Steps that span slurmd and flurmd nodes, as during a node-by-node migration."""

import pytest

from tests.support.slurm.auth_sandboxes import sandbox_for
from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.real_slurmd import start_real_slurmd, wait_for_node_state
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

EXTRA_CONF = ("NodeName=n[5-9] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17005-17009]", "PrologFlags=Contain")
SCRIPT = """\
gone() { timeout 40 sh -c "while squeue -h | grep -q .; do sleep 0.1; done" || echo "the job is still there"; }
for nodes in 7 9; do
    salloc -Q -N9 srun -Q -N$nodes -w "n[1-$nodes]" sh -c "[ \\$SLURMD_NODENAME != n4 ] || exit $nodes" 2>/dev/null
    gone
done
scontrol -d show job | grep -o 'DerivedExitCode=.*'
"""


@thorough_only
@pytest.mark.parametrize("release", ["22.05", "26.05"])
def test_wide_step_across_slurmd_and_flurmd_ends_promptly(release: str) -> None:
    """With seven nodes, n2 is a leaf under n1; with nine, it is an inner node of the tree.

    slurmd would wait a minute for a missing completion message.
    """
    text, foreign = (
        slurm_conf(extra_lines=EXTRA_CONF).replace("debug Nodes=n[1-4]", "debug Nodes=n[1-9]"),
        release != "22.05",
    )
    nodes = [f"n{number}" for number in range(1, 10)]
    with sandbox_for(release) as box:
        start_flurm(box, text, nodes=("n2",))
        for node in nodes:
            if node != "n2":
                start_real_slurmd(box, node, text, foreign)
        for node in nodes:
            wait_for_node_state(box, node, foreign=foreign)
        result = box.run(SCRIPT, "alice", foreign=foreign, timeout_s=150)
        assert result.stdout.split("\n") == ["DerivedExitCode=7:0", "DerivedExitCode=9:0", ""], result
