"""A configuration mistake that would lose all jobs or accounts of a running cluster is rejected."""

import msgspec
import pytest

from flurm.bridge import configure
from flurm.core.effects import Done
from tests.support.scheduling.site import SchedulingSite


def reconfigure(site, *, at_start=False, **changes):
    config = msgspec.structs.replace(site.config, **changes)
    return site.execute(configure.build_configure_command(config, now_s=site.now_s, keep_changes=at_start))


@pytest.mark.parametrize("at_start", [False, True])
@pytest.mark.parametrize("changes", [{"partitions": ()}, {"nodes": ()}, {"nodes": (), "partitions": ()}], ids=str)
def test_truncated_config_is_rejected_and_jobs_survive(changes, at_start):
    site = SchedulingSite()
    jobs = site.run(4), site.run(4)
    assert "would end" in reconfigure(site, at_start=at_start, **changes).text
    assert site.states(*jobs) == "RUNNING PENDING"


def test_config_without_partitions_is_accepted_if_no_job_is_lost():
    site = SchedulingSite("ReconfigFlags=KeepPartInfo")
    site.run()
    assert reconfigure(site, partitions=()) == Done() == reconfigure(SchedulingSite(), partitions=(), nodes=())


def test_changing_cluster_name_requires_restart():
    site = SchedulingSite()
    assert "requires a restart" in reconfigure(site, cluster_name="hree").text
    assert site.cluster.settings.cluster_name == "here"
    assert reconfigure(site, at_start=True, cluster_name="there") == Done()
