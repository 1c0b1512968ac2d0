"""--acctg-freq beside the site's JobAcctGatherFrequency: what slurmctld 24.11 was seen to take."""

import pytest

from flurm.bridge.replies import code_of
from flurm.core.effects import Rejected
from protocol.constants import NO_VAL64, MessageType
from protocol.errno import Errno
from tests.bridge.sent import description
from tests.scheduling.site import Site

USUAL, ALL = NO_VAL64, 0


@pytest.mark.keys("JobAcctGatherFrequency")
@pytest.mark.parametrize(
    ("of_site", "asked", "memory_mib", "is_taken"),
    [
        ("DefMemPerCPU=0", "task=0", 10, False),
        ("DefMemPerCPU=0", "0", 10, False),
        ("DefMemPerCPU=0", "energy=1,task=31", 10, False),
        ("DefMemPerCPU=0", "task=30", 10, True),
        ("DefMemPerCPU=0", "energy=0", 10, True),
        ("DefMemPerCPU=0", "task=0", USUAL, True),
        ("DefMemPerCPU=100", "task=0", USUAL, False),
        ("DefMemPerCPU=100", "task=0", ALL, True),
        ("JobAcctGatherFrequency=0", "task=0", 10, True),
        ("JobAcctGatherFrequency=task=10,energy=5", "task=11", 10, False),
        ("JobAcctGatherFrequency=energy=5", "task=31", 10, True),
        ("JobAcctGatherFrequency=energy=5", "task=0", 10, False),
    ],
)
def test_a_job_with_a_limit_on_memory_is_not_looked_at_less_often_than_the_site_wants(
    of_site, asked, memory_mib, is_taken
):
    job = description(acctg_freq=asked, pn_min_memory=memory_mib)
    reply = Site(of_site).ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, job)
    refusal = code_of(reply.code) if isinstance(reply, Rejected) else None
    assert refusal == (None if is_taken else Errno.ESLURMD_INVALID_ACCT_FREQ)
