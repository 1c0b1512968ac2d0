"""What is read of a job's output."""

import os
import tempfile

from flurm.node import outputs
from flurm.node.spec import StepEnded
from tests.node.node import USER, batch


def shown(node, job_id):
    note = outputs.noted(node.spool, job_id)
    order = note | {"path": note["stdout"], "offset": 0, "stale_before_ns": outputs.stale_before_ns(node.spool, note)}
    with tempfile.TemporaryFile() as block:
        outputs.read_piece(order, block.fileno())
        return os.pread(block.fileno(), 100, 0)


def test_what_an_earlier_job_has_left_in_the_file_is_not_taken_for_this_ones(node, monkeypatch):
    monkeypatch.chdir(node.work)
    file = node.work / "slurm-1.out"
    file.write_text("of the job before\n")
    os.chown(file, USER.pw_uid, -1)
    os.utime(file, (1, 1))
    job = batch(1, "echo its own; touch -d @1 slurm-1.out", node.work)  # as where the server's clock is behind
    node.launcher.launch(job, prolog={})
    assert shown(node, 1) == b""
    node.launcher.begin(job.key)
    node.wait_for(StepEnded, 1)
    assert shown(node, 1) == b"its own\n"
