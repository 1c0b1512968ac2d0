"""Tests of reading a job's output file through the node."""

import os
import tempfile

from flurm.node import job_directory, output_records
from flurm.node.step_events import StepEnded
from tests.support.node.harness import USER, batch_spec


def read_output(node, job_id):
    """Return the first 100 bytes of a job's stdout as the node would serve them."""
    location = output_records.load_paths(node.spool, job_id)
    request = location | {
        "path": location["stdout"],
        "offset": 0,
        "stale_before_ns": output_records.stale_before_ns(node.spool, location),
    }
    with tempfile.TemporaryFile() as block:
        output_records.read_output_chunk(request, block.fileno())
        return os.pread(block.fileno(), 100, 0)


def test_stale_output_of_earlier_job_is_not_returned(node, monkeypatch):
    monkeypatch.chdir(node.work)
    file = node.work / "slurm-1.out"
    file.write_text("of the job before\n")
    os.chown(file, USER.pw_uid, -1)
    os.utime(file, (1, 1))
    job = batch_spec(1, "echo its own; touch -d @1 slurm-1.out", node.work)  # Imitates a file server with a slow clock.
    node.launcher.launch(job, prolog={})
    assert read_output(node, 1) == b""
    node.launcher.start_waiting_step(job.key)
    node.wait_for(StepEnded, 1)
    assert read_output(node, 1) == b"its own\n"


def test_output_of_a_job_with_a_directory_is_found_until_that_is_deleted(tmp_path):
    def record(job_id, **fields):
        owner = {"uid": 1001, "user": "alice", "gid": 1001, "gids": []}
        paths = {"work_dir": "/jobs/job-7-abcdef", "stdout": f"{job_id}.out", "stderr": None}
        output_records.record_paths(tmp_path, {"name": "batch", "job_id": job_id, **owner, **paths, **fields})

    record(7, run={"code": {"directory": "/jobs/job-7-abcdef"}})
    record(7 + output_records.MAX_RECORDS)
    assert output_records.load_paths(tmp_path, 7)["stdout"] == "7.out"
    job_directory.forget(tmp_path, {"job_id": 7, "path": "/jobs/job-7-abcdef"})
    assert output_records.load_paths(tmp_path, 7) is None
