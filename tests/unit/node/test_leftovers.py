"""A node's report of the files that ended jobs have left in /dev/shm."""

import json
import os
import tempfile

import pytest

from flurm.node import leftovers, output_records, spool

MIB = 1 << 20


@pytest.fixture
def describe(tmp_path, monkeypatch):
    def measure(request):
        with tempfile.TemporaryFile(buffering=0) as block:
            start = block.write(json.dumps(request["paths"]).encode())
            leftovers.write_size(request, block.fileno())
            return int(os.pread(block.fileno(), 100, start))

    monkeypatch.setattr(leftovers, "MIN_BYTES", MIB)
    (tmp_path / "shm/stage").mkdir(parents=True)
    (tmp_path / "shm/stage/rows").write_bytes(os.urandom(2 * MIB))
    return leftovers.Leftovers(tmp_path, measure, tmp_path / "shm").describe


def record_job(spool_dir):
    plan = dict.fromkeys(("name", "work_dir", "stdout", "stderr"), "x") | {"job_id": 1, "user": "alice"}
    output_records.record_paths(spool_dir, plan | {"uid": os.geteuid(), "gid": 1, "gids": []})


def test_files_of_a_user_without_jobs_are_not_named(describe):
    assert describe() == ""


def test_files_are_named_until_they_are_deleted(tmp_path, describe):
    record_job(tmp_path)
    assert describe().startswith("alice has 2") and describe().endswith(f" in {tmp_path}/shm/stage")
    (tmp_path / "shm/stage/rows").unlink()
    assert describe() == ""


def test_files_of_a_running_job_are_named_only_after_its_end(tmp_path, describe):
    record_job(tmp_path)
    (step := tmp_path / "job00001.0.batch").mkdir()
    spool.write_record(step, spool.PLAN, {"uid": os.geteuid()})
    os.utime(step / spool.PLAN, (1, 1))
    assert describe() == ""
    spool.write_record(step, spool.STATUS, {})
    assert "alice has" in describe()
