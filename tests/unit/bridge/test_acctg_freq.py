"""Tests of --acctg-freq against JobAcctGatherFrequency, based on observed behaviour of slurmctld 24.11."""

import pytest

from flurm.bridge.replies import errno_for
from flurm.core.effects import Rejected
from protocol.constants import NO_VAL64, MessageType
from protocol.errno import Errno
from tests.support.bridge.request_helpers import make_job_description
from tests.support.scheduling.site import SchedulingSite

DEFAULT_MEMORY, ALL_MEMORY = NO_VAL64, 0


@pytest.mark.keys("JobAcctGatherFrequency")
@pytest.mark.parametrize(
    ("config_line", "acctg_freq", "memory_mib", "is_accepted"),
    [
        ("DefMemPerCPU=0", "task=0", 10, False),
        ("DefMemPerCPU=0", "0", 10, False),
        ("DefMemPerCPU=0", "energy=1,task=31", 10, False),
        ("DefMemPerCPU=0", "task=30", 10, True),
        ("DefMemPerCPU=0", "energy=0", 10, True),
        ("DefMemPerCPU=0", "task=0", DEFAULT_MEMORY, True),
        ("DefMemPerCPU=100", "task=0", DEFAULT_MEMORY, False),
        ("DefMemPerCPU=100", "task=0", ALL_MEMORY, True),
        ("JobAcctGatherFrequency=0", "task=0", 10, True),
        ("JobAcctGatherFrequency=task=10,energy=5", "task=11", 10, False),
        ("JobAcctGatherFrequency=energy=5", "task=31", 10, True),
        ("JobAcctGatherFrequency=energy=5", "task=0", 10, False),
    ],
)
def test_job_with_memory_limit_cannot_sample_less_often_than_configured(
    config_line, acctg_freq, memory_mib, is_accepted
):
    job = make_job_description(acctg_freq=acctg_freq, pn_min_memory=memory_mib)
    reply = SchedulingSite(config_line).send_rpc(MessageType.REQUEST_SUBMIT_BATCH_JOB, job)
    error_code = errno_for(reply.code) if isinstance(reply, Rejected) else None
    assert error_code == (None if is_accepted else Errno.ESLURMD_INVALID_ACCT_FREQ)
