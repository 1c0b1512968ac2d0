"""A site that goes from slurmd to flurmd node by node has steps over both."""

from __future__ import annotations

import pytest

from tests.slurm.flurm_cluster import start_flurm
from tests.slurm.real_slurmd import await_node, start_real_slurmd
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_credential_types import sandbox_for
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

MORE = ("NodeName=n[5-9] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17005-17009]", "PrologFlags=Contain")
STORY = """\
gone() { timeout 40 sh -c "while squeue -h | grep -q .; do sleep 0.1; done" || echo "the job is still there"; }
for nodes in 7 9; do
    salloc -Q -N9 srun -Q -N$nodes -w "n[1-$nodes]" sh -c "[ \\$SLURMD_NODENAME != n4 ] || exit $nodes" 2>/dev/null
    gone
done
scontrol -d show job | grep -o 'DerivedExitCode=.*'
"""


@thorough_only
@pytest.mark.parametrize("release", ["22.05", "26.05"])
def test_a_wide_step_over_slurmd_and_flurmd_ends_with_its_tasks(release: str) -> None:
    """Of seven nodes n2 is a leaf below n1; of nine it is between n1 and the others. slurmd would wait for a minute."""
    text, foreign = slurm_conf(more=MORE).replace("debug Nodes=n[1-4]", "debug Nodes=n[1-9]"), release != "22.05"
    nodes = [f"n{number}" for number in range(1, 10)]
    with sandbox_for(release) as box:
        start_flurm(box, text, nodes=("n2",))
        for node in nodes:
            if node != "n2":
                start_real_slurmd(box, node, text, foreign)
        for node in nodes:
            await_node(box, node, foreign=foreign)
        done = box.run(STORY, "alice", foreign=foreign, timeout_s=150)
        assert done.stdout.split("\n") == ["DerivedExitCode=7:0", "DerivedExitCode=9:0", ""], done
