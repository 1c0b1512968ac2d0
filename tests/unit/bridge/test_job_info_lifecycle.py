"""Tests of job and node info with accounting enabled and for suspended or finished jobs.

The expected values are those of slurmctld 22.05 with slurmdbd.
"""

from flurm.bridge.info.jobs import job_info
from flurm.bridge.info.nodes import node_info, wire_node_state
from flurm.core.commands import SuspendJob
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.records.enums import NodeFlag
from flurm.slurm.state_names import format_node_state, with_cpu_usage
from protocol.constants import ShowFlag
from protocol.versions import Version
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import BOB, SchedulingSite


def get_job_info(site, job_id):
    return job_info(site.cluster, site.job(job_id), Version.V22_05, ShowFlag.DETAIL, lambda uid: None)


def test_array_cancelled_while_pending_still_lists_its_tasks():
    site = SchedulingSite()
    array = site.submit(array=ArrayRequest(0b1110))
    site.cancel(array)
    assert (site.states(array), get_job_info(site, array).array_task_str) == ("CANCELLED", "0xE")


def test_job_info_has_association_id():
    site = SchedulingSite()
    assert [get_job_info(site, job_id).assoc_id for job_id in (site.submit(), site.submit(user=BOB))] == [5, 6]


def test_finished_job_reports_gres_total_but_no_details():
    site = GpuSite()
    job = site.run(tres_per_node="gres/gpu:a:2")
    site.cancel(job)
    assert (get_job_info(site, job).gres_total, get_job_info(site, job).gres_detail_str) == ("gpu:a:2", [])


def test_task_count_defaults_to_allocated_node_count():
    site = SchedulingSite()
    assert get_job_info(site, site.run(num_tasks=None, max_nodes=2)).num_tasks == 2


def test_node_reports_memory_held_by_suspended_job():
    site = SchedulingSite(nodes=1)
    assert node_info(site.cluster.nodes["n1"], None, 0, site.cluster).alloc_tres_fmt_str is None
    site.execute(SuspendJob(0, Target(site.run()), False, now_s=site.now_s))
    assert node_info(site.cluster.nodes["n1"], None, 0, site.cluster).alloc_tres_fmt_str == "mem=100M"


def test_a_node_with_a_suspended_job_is_not_drained_yet():
    site = SchedulingSite(nodes=1)
    site.execute(SuspendJob(0, Target(site.run()), False, now_s=site.now_s))
    nodes = (site.cluster.nodes["n1"].with_(flags=item) for item in (NodeFlag(0), NodeFlag.DRAIN))
    assert [format_node_state(with_cpu_usage(wire_node_state(item), 0, 2)) for item in nodes] == ["IDLE", "DRAINING"]
