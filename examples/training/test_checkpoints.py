"""Check on a temporary cluster that a node failure does not change the result of the training.

Run this file with pytest. It needs `torchrun` on the PATH, but neither root nor a real cluster.
"""

import shutil
from pathlib import Path

import flurm.testing

HERE = Path(__file__).parent


def wait_for_line(job: flurm.Job, text: str) -> str:
    """Return the first line of a job's output that contains `text`."""
    for line in job.follow():
        if text in line:
            return line.strip()
    raise AssertionError(f"the job ended without printing {text!r}:\n{''.join(job.follow())}")


def test_node_failure_does_not_change_the_result(tmp_path: Path) -> None:
    """Train once without a failure, and once with a power loss after the first checkpoint."""
    shutil.copy(HERE / "train.py", tmp_path)
    with flurm.testing.cluster(nodes=3) as cluster:
        reference = cluster.submit(HERE / "train.sh", chdir=tmp_path, retries=0)
        expected = wait_for_line(reference, "checksum")
        assert reference.wait() == 0

        job = cluster.submit(HERE / "train.sh", chdir=tmp_path, retries=1)
        wait_for_line(job, "saved step")
        cluster.fail_node(job.info().nodes[0])

        assert wait_for_line(job, "run 1 starts") != "run 1 starts after step 0"
        assert wait_for_line(job, "checksum") == expected
        assert job.wait() == 0
