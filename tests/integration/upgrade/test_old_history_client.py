"""`flurm why` and `Job.history` of release 0.3.0, given the replies and accounting records of this release."""

import json
import subprocess
import sys

from flurm.bridge.jobs.run_history import accounting_comment
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.slurm.run_records import decode_reply
from tests.support.resources.gpu_world import TIMEOUT_S, GpuWorld, sample
from tests.support.upgrade.releases import RELEASE_0_3_0, pythonpath_prefix, unpack_release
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


def test_current_client_reads_the_reply_of_a_0_3_0_controller():
    world, reply = end_job_for_idle_gpus()
    (job,) = json.loads(reply)
    (run,) = job["runs"]
    job["idle_runs"], run["cause"] = {run["number"]: run.pop("idle_gpus")}, "exit"
    assert decode_reply(json.dumps([job]))[0].runs == world.job(1).runs


@thorough_only
def test_old_client_gets_the_cause(tmp_path):
    world, reply = end_job_for_idle_gpus()
    command = [*pythonpath_prefix(unpack_release(tmp_path, RELEASE_0_3_0)), sys.executable, "-c", OLD_CLIENT]
    data = json.dumps([reply, accounting_comment(world.cluster, 1, 0)])
    result = subprocess.run(command, input=data, capture_output=True, text=True, check=False)
    assert result.stdout.split() == ["0.3.0", "idle-gpus", "idle-gpus"], result.stderr
