"""A slip in the configuration's files that would cost a running cluster all its jobs, or its accounts, is refused."""

import msgspec
import pytest

from flurm.bridge import configure
from flurm.core.effects import Done
from tests.scheduling.site import Site


def reconfigure(site, *, at_start=False, **changes):
    config = msgspec.structs.replace(site.config, **changes)
    return site.do(configure.command(config, now_s=site.now_s, keep_changes=at_start))


@pytest.mark.parametrize("at_start", [False, True])
@pytest.mark.parametrize("left", [{"partitions": ()}, {"nodes": ()}, {"nodes": (), "partitions": ()}], ids=str)
def test_a_file_that_was_cut_short_ends_no_job(left, at_start):
    site = Site()
    jobs = site.run(4), site.run(4)
    assert "would end" in reconfigure(site, at_start=at_start, **left).text
    assert site.states(*jobs) == "RUNNING PENDING"


def test_a_file_without_partitions_is_taken_where_no_job_is_lost():
    site = Site("ReconfigFlags=KeepPartInfo")
    site.run()
    assert reconfigure(site, partitions=()) == Done() == reconfigure(Site(), partitions=(), nodes=())


def test_a_cluster_gets_another_name_by_a_restart_alone():
    site = Site()
    assert "requires a restart" in reconfigure(site, cluster_name="hree").text
    assert site.cluster.settings.cluster_name == "here"
    assert reconfigure(site, at_start=True, cluster_name="there") == Done()
