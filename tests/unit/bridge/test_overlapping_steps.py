"""A step with --overlap is refused for memory only if a job's option or a site's setting divides the memory."""

import pytest

from flurm.config.records import Config
from flurm.core.effects import StepCreated
from flurm.core.records.enums import Refusal
from protocol.constants import MEM_PER_CPU, MessageType, StepFlag
from protocol.messages.common import StepId
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.bridge.step_requests import make_step_context, make_step_request
from tests.support.core.running_job import RunningJob


def overlap_busy_job(job, mib_per_cpu, config):
    """Fill a job with a step that inherited 100 MiB per CPU, and return the reply to an overlapping step."""
    job.step(tasks=2, memory_per_cpu_mib=100)
    step_id = StepId(job_id=job.id, step_id=make_step_request().step_id.step_id, step_het_comp=0xFFFFFFFE)
    record = make_step_request(
        step_id=step_id, min_nodes=1, max_nodes=1, num_tasks=1, cpu_count=1, node_list=None,
        flags=int(StepFlag.OVERLAP_FORCE), pn_min_memory=MEM_PER_CPU | mib_per_cpu,
    )  # fmt: skip
    context = make_step_context(job.cluster, config=config)
    return job.do(dispatch_request(MessageType.REQUEST_JOB_STEP_CREATE, record, context).command)


def test_default_memory_does_not_keep_a_step_from_overlapping():
    assert isinstance(overlap_busy_job(RunningJob(nodes=1), 100, Config()), StepCreated)


@pytest.mark.parametrize(
    ("job_options", "mib_per_cpu", "slurm_conf"),
    [({"memory_per_cpu_mib": 100}, 100, None), ({}, 50, None), ({}, 100, "/etc/slurm/slurm.conf")],
    ids=["option of the job", "option of the step", "DefMemPerCPU"],
)
def test_requested_memory_is_not_shared(job_options, mib_per_cpu, slurm_conf):
    reply = overlap_busy_job(RunningJob(nodes=1, **job_options), mib_per_cpu, Config(slurm_conf=slurm_conf))
    assert reply.code is Refusal.INVALID_TASK_MEMORY


def test_step_without_a_memory_amount_shares_requested_memory():
    reply = overlap_busy_job(RunningJob(nodes=1, memory_per_cpu_mib=100), 0, Config(slurm_conf="/etc/slurm/slurm.conf"))
    assert isinstance(reply, StepCreated)
