"""`flurm why` and `Job.history` of release 0.5.0, given the replies and accounting records of this release."""

import json
import subprocess
import sys

import pytest

from flurm.bridge.jobs.run_history import accounting_comment
from flurm.core.records.fault_tolerance import FaultTolerance, RunCause
from flurm.core.records.storage import FullDisk
from flurm.slurm.run_records import decode_reply, encode_reply_item
from tests.support.resources.gpu_world import TIMEOUT_S, GpuWorld, sample
from tests.support.upgrade.releases import RELEASE_0_5_0, pythonpath_prefix, unpack_release
from tests.thorough import thorough_only

OLD_CLIENT = """
import json, sys, types
import flurm
from flurm.client.history.query import job_history
from protocol.constants import NO_VAL, JobState
from protocol.messages import DbJob

reply, comment = json.load(sys.stdin)
record = DbJob(jobid=1, array_task_id=NO_VAL, state=JobState.FAILED, start=1, end=2, nodes="n1", system_comment=comment)
print(flurm.__version__)
for text, records in ((reply, []), (None, [record])):
    source = types.SimpleNamespace(tres_ids={}, ask_controller=lambda _: text, ask_accounting=lambda *_: records)
    print(*(run.cause for run in job_history(source, 1, output=False).runs))
"""


def end_job_for_idle_gpus():
    """Return the world and the controller's reply about its job."""
    world = GpuWorld()
    job_id = world.start(tres_per_node="gres/gpu:2", fault_tolerance=FaultTolerance(retries=3))
    world.report(sample(0), sample(1), seconds=2 * TIMEOUT_S)
    return world, world.ask(f"/dev/null/flurm-runs/{job_id}")[1].data


def test_current_client_gets_the_cause_and_the_evidence():
    world, reply = end_job_for_idle_gpus()
    (job,) = decode_reply(reply)
    assert job.runs == world.job(1).runs and job.runs[0].idle_gpus is not None


@pytest.mark.parametrize("change", [{"full_disk": FullDisk("n1", "/jobs")}, {"cause": RunCause.PAUSED}])
def test_run_survives_a_reply_to_and_from_the_previous_release(tmp_path, change):
    (job,) = decode_reply(end_job_for_idle_gpus()[1])
    job.runs = (job.runs[0].with_(**change),)
    script = "from flurm.slurm.run_records import *; print(encode_reply_item(*decode_reply(input())))"
    command = [*pythonpath_prefix(unpack_release(tmp_path, RELEASE_0_5_0)), sys.executable, "-c", script]
    item = subprocess.check_output(command, input=f"[{encode_reply_item(job)}]", text=True)
    assert decode_reply(f"[{item}]") == [job]


def test_overdrawing_job_is_read_from_a_reply_of_the_previous_release():
    (item,) = json.loads(end_job_for_idle_gpus()[1])
    item["overdrawn_by"] = {item["runs"][0]["number"]: 7}
    assert decode_reply(json.dumps([item]))[0].runs[0].overdrawn_by == 7


@thorough_only
def test_old_client_gets_the_cause(tmp_path):
    world, reply = end_job_for_idle_gpus()
    command = [*pythonpath_prefix(unpack_release(tmp_path, RELEASE_0_5_0)), sys.executable, "-c", OLD_CLIENT]
    data = json.dumps([reply, accounting_comment(world.cluster, 1, 0)])
    result = subprocess.run(command, input=data, capture_output=True, text=True, check=False)
    assert result.stdout.split() == ["0.5.0", "idle-gpus", "idle-gpus"], result.stderr
