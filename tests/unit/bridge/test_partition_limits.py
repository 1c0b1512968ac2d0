"""Without a slurm.conf, the submitter learns at once that a job can never start."""

import pytest

from flurm.bridge.jobs.partition_limits import partition_limit_warnings
from flurm.core.effects import Rejected
from protocol.constants import INFINITE
from tests.support.core.shared_lab import SharedLab
from tests.support.core.world import ALICE

DAY_MIN = 24 * 60


def warnings(lab, **fields):
    job_id = lab.sbatch(ALICE, 0, **fields)
    return list(partition_limit_warnings(lab.cluster, lab.log[-1], job_id))


@pytest.mark.parametrize("minutes", [60 * DAY_MIN, INFINITE])
def test_job_that_asks_for_more_time_than_its_partition_allows_is_refused(minutes):
    reply = SharedLab().try_sbatch(ALICE, time_limit=minutes)
    assert isinstance(reply, Rejected) and "allows at most 43200 minutes" in reply.text


@pytest.mark.parametrize("fields", [{}, {"time_limit": 30 * DAY_MIN}, {"time_limit": 60 * DAY_MIN, "time_min": 60}])
def test_job_that_can_start_is_accepted_without_a_warning(fields):
    assert warnings(lab := SharedLab(), **fields) == [] and lab.cycle() == [1]


def test_job_that_needs_more_nodes_than_have_joined_is_accepted_with_a_warning():
    (warning,) = warnings(SharedLab(), min_nodes=9, min_cpus=9)
    assert warning.startswith("warning: the job cannot start on the cluster as it is: its partition")


@pytest.mark.parametrize("minutes", [60 * DAY_MIN, INFINITE])
def test_site_with_a_slurm_conf_queues_a_job_that_is_too_long(minutes):
    site = SharedLab()
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(has_lab_defaults=False))
    job_id = site.sbatch(ALICE, time_limit=minutes)
    assert site.cycle() == [] and site.job(job_id).reason == "PartitionTimeLimit"
