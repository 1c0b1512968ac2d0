"""What is shown of jobs as accounts are kept and jobs end; the values are those of slurmctld 22.05 with a slurmdbd."""

from flurm.bridge.shown.jobs import job_info
from flurm.bridge.shown.nodes import node_info, state_word
from flurm.bridge.states import node_state, with_use
from flurm.core.commands import SuspendJob
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.records.enums import NodeFlag
from protocol.constants import ShowFlag
from protocol.versions import Version
from tests.resources.gpu_site import GpuSite
from tests.scheduling.site import BOB, Site


def shown(site, job_id):
    return job_info(site.cluster, site.job(job_id), Version.V22_05, ShowFlag.DETAIL, lambda uid: None)


def test_an_array_that_is_cancelled_while_it_waits_still_names_its_tasks():
    site = Site()
    array = site.submit(array=ArrayRequest(0b1110))
    site.cancel(array)
    assert (site.states(array), shown(site, array).array_task_str) == ("CANCELLED", "0xE")


def test_a_job_names_the_association_that_it_is_charged_to():
    site = Site()
    assert [shown(site, each).assoc_id for each in (site.submit(), site.submit(user=BOB))] == [5, 6]


def test_a_job_that_is_over_tells_the_cards_that_it_had_but_not_where():
    site = GpuSite()
    job = site.run(tres_per_node="gres/gpu:a:2")
    site.cancel(job)
    assert (shown(site, job).gres_total, shown(site, job).gres_detail_str) == ("gpu:a:2", [])


def test_a_job_without_a_number_of_tasks_has_one_for_each_node_that_it_got():
    site = Site()
    assert shown(site, site.run(num_tasks=None, max_nodes=2)).num_tasks == 2


def test_a_node_tells_the_memory_that_a_suspended_job_keeps():
    site = Site(nodes=1)
    assert node_info(site.cluster.nodes["n1"], None, 0, site.cluster).alloc_tres_fmt_str is None
    site.do(SuspendJob(0, Target(site.run()), False, now_s=site.now_s))
    assert node_info(site.cluster.nodes["n1"], None, 0, site.cluster).alloc_tres_fmt_str == "mem=100M"


def test_a_node_with_a_suspended_job_is_not_drained_yet():
    site = Site(nodes=1)
    site.do(SuspendJob(0, Target(site.run()), False, now_s=site.now_s))
    nodes = (site.cluster.nodes["n1"].with_(flags=each) for each in (NodeFlag(0), NodeFlag.DRAIN))
    assert [node_state(with_use(state_word(each), 0, 2)) for each in nodes] == ["IDLE", "DRAINING"]
