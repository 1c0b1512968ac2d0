"""Jobs that were taken while no accounts were known get their defaults once they are."""

from flurm.bridge import configure
from flurm.core.records.registry import NORMAL, Qos
from flurm.core.records.registry import Site as ClusterRow
from tests.scheduling.site import ROWS, Site, config_of

ENFORCED = "AccountingStorageEnforce=qos"


def test_jobs_go_on_when_a_site_begins_to_enforce_its_qos():
    site = Site(nodes=1)
    site.cluster = site.cluster.with_(accounting=site.cluster.accounting.with_(is_named=False))
    running, waiting = site.run(2), site.run(2)
    site.do(configure.command(config_of(ENFORCED, nodes=1), now_s=site.now_s, keep_changes=False))
    assert {(site.job(each).spec.account, site.job(each).spec.qos) for each in (running, waiting)} == {
        ("physics", "normal")
    }
    site.cancel(running)
    assert site.states(waiting) == "RUNNING"


def test_a_job_that_has_come_before_the_daemons_first_answer_runs_after_it():
    site = Site()
    site.do(configure.command(config_of(ENFORCED, "AccountingStoragePort=6819"), now_s=site.now_s, keep_changes=False))
    job = site.submit()
    site.rows(ClusterRow("here"), Qos("normal", NORMAL))  # a large copy comes in pieces
    site.rows(*ROWS)
    assert (site.states(job), site.job(job).spec.account, site.job(job).spec.qos) == ("RUNNING", "physics", "normal")
