"""Tests of how a job's exclusive and oversubscribe modes are reported to scripts, and updated."""

import pytest

from flurm.bridge.jobs.script_environment import _job_variables
from flurm.bridge.nodes.credentials import job_credential
from protocol.constants import JobShared, MessageType
from protocol.messages import JobDescription
from protocol.versions import Version
from tests.support.scheduling.site import SchedulingSite


@pytest.mark.parametrize(
    ("exclusive", "partition_options", "old", "new", "expected_env"),
    [
        (None, "", 0xFFFE, (0, 0), ("NO", "OK")),
        (0, "", 0, (1, 0), ("NODE", "NO")),
        (2, "", 2, (2, 0), ("USER", "USER")),
        (None, "OverSubscribe=EXCLUSIVE", 0, (1, 0), ("NODE", "NO")),
        (None, "ExclusiveUser=YES", 2, (2, 0), ("USER", "USER")),
        (None, "OverSubscribe=FORCE:2", 1, (0, 1), ("NO", "YES")),
    ],
)
def test_scripts_see_exclusivity_from_job_or_partition(exclusive, partition_options, old, new, expected_env):
    site = SchedulingSite(f"PartitionName=p Nodes=ALL {partition_options}")
    job = site.job(site.run(partition="p", exclusive=exclusive))
    older, newer = (
        job_credential(job, site.cluster, 0, version=version) for version in (Version.V24_11, Version.V26_05)
    )
    assert (older.job_oversubscribe, (newer.job_exclusive, newer.job_oversubscribe)) == (old, new)
    env, _ = _job_variables(job, site.cluster)
    assert (env["SLURM_JOB_EXCLUSIVE"], env["SLURM_JOB_OVERSUBSCRIBE"]) == expected_env


@pytest.mark.parametrize(("exclusive", "expected"), [(None, None), (1, None), (0, 0), (2, 2)])
def test_disabling_oversubscribe_does_not_make_job_exclusive(exclusive, expected):
    site = SchedulingSite()
    job = site.submit(exclusive=exclusive)
    site.send_rpc(MessageType.REQUEST_UPDATE_JOB, JobDescription(job_id_str=str(job), shared=JobShared.NONE), 0)
    site.wait()
    assert (site.job(job).spec.exclusive, site.job(job).allocation.held.cpus) == (expected, 2 if expected == 0 else 1)
