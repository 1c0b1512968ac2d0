"""End-to-end tests of the output of jobs that run more than once."""

import pytest

from tests.support.flurmd.commands import FLURM
from tests.thorough import thorough_only

pytestmark = thorough_only


@pytest.fixture(scope="module")
def flurm_cluster_options():
    return {"nodes": 2, "toml": "kill_wait = 1"}


def test_retry_appends_to_the_output_of_the_script_and_its_steps(flurm_cluster, tmp_path):
    script = f"""#!/bin/sh
#FLURM --retries=1 --retry-delay=0
run=${{SLURM_RESTART_COUNT:-0}}
echo $run
{FLURM} srun --output=step echo $run
{FLURM} srun --output=task%t echo $run
[ $run = 1 ]
"""
    (tmp_path / "out").write_text("another job\n")
    assert flurm_cluster.submit(script, chdir=tmp_path, output="out").wait(90) == 0
    assert [(tmp_path / name).read_text() for name in ("out", "step", "task0")] == ["0\n1\n"] * 3


@pytest.mark.parametrize(("directive", "kept"), [("", 2), ("#SBATCH --open-mode=truncate", 1)])
def test_requeue_after_a_node_failure_keeps_output_unless_told_to_truncate(flurm_cluster, tmp_path, directive, kept):
    script = f'#!/bin/sh\n{directive}\necho $SLURMD_NODENAME\n[ "$SLURM_RESTART_COUNT" ] || sleep 600\n'
    job = flurm_cluster.submit(script, chdir=tmp_path, output="out")
    lines = job.follow()
    flurm_cluster.fail_node(next(lines).strip())
    assert job.wait(90) == 0
    assert len((tmp_path / "out").read_text().split()) == kept
    assert len(list(lines)) == 1
