"""What prologs, epilogs and mail programs are told of how a job shares its nodes, and how that is changed."""

import pytest

from flurm.bridge.jobs.programs import _of_job
from flurm.bridge.nodes.credentials import credential_of
from protocol.constants import JobShared, MessageType
from protocol.messages import JobDescription
from protocol.versions import Version
from tests.scheduling.site import Site


@pytest.mark.parametrize(
    ("asked", "of_partition", "old", "new", "words"),
    [
        (None, "", 0xFFFE, (0, 0), ("NO", "OK")),
        (0, "", 0, (1, 0), ("NODE", "NO")),
        (2, "", 2, (2, 0), ("USER", "USER")),
        (None, "OverSubscribe=EXCLUSIVE", 0, (1, 0), ("NODE", "NO")),
        (None, "ExclusiveUser=YES", 2, (2, 0), ("USER", "USER")),
        (None, "OverSubscribe=FORCE:2", 1, (0, 1), ("NO", "YES")),
    ],
)
def test_programs_know_that_a_job_has_its_nodes_alone_by_its_wish_or_its_partitions(
    asked, of_partition, old, new, words
):
    site = Site(f"PartitionName=p Nodes=ALL {of_partition}")
    job = site.job(site.run(partition="p", exclusive=asked))
    older, newer = (credential_of(job, site.cluster, 0, version=each) for each in (Version.V24_11, Version.V26_05))
    assert (older.job_oversubscribe, (newer.job_exclusive, newer.job_oversubscribe)) == (old, new)
    told, _ = _of_job(job, site.cluster)
    assert (told["SLURM_JOB_EXCLUSIVE"], told["SLURM_JOB_OVERSUBSCRIBE"]) == words


@pytest.mark.parametrize(("asked", "then"), [(None, None), (1, None), (0, 0), (2, 2)])
def test_a_job_that_is_told_not_to_oversubscribe_gets_no_whole_nodes_for_that(asked, then):
    site = Site()
    job = site.submit(exclusive=asked)
    site.ask(MessageType.REQUEST_UPDATE_JOB, JobDescription(job_id_str=str(job), shared=JobShared.NONE), 0)
    site.wait()
    assert (site.job(job).spec.exclusive, site.job(job).allocation.held.cpus) == (then, 2 if then == 0 else 1)
