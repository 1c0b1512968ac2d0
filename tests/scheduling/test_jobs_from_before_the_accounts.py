"""Jobs that were taken while no accounts were known get their defaults once they are."""

from flurm.bridge import configure
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.registry import NORMAL, Qos
from flurm.core.records.registry import Site as ClusterRow
from tests.scheduling.site import ROWS, Site, config_of, spec_of

ENFORCED = "AccountingStorageEnforce=qos"


def test_jobs_go_on_when_a_site_begins_to_enforce_its_qos():
    site = unnamed()
    running, waiting = site.run(2), site.run(2)
    enforce(site)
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


def unnamed() -> Site:
    site = Site(nodes=1)
    site.cluster = site.cluster.with_(accounting=site.cluster.accounting.with_(is_named=False))
    return site


def enforce(site: Site) -> None:
    site.do(configure.command(config_of(ENFORCED, nodes=1), now_s=site.now_s, keep_changes=False))


def test_a_job_that_has_named_its_qos_gets_its_account():
    site = unnamed()
    job = site.run(2, qos="normal")
    enforce(site)
    assert site.job(job).spec.account == "physics"


def test_a_job_that_had_ended_gets_them_when_it_is_requeued():
    site = unnamed()
    job = site.run(2)
    site.cancel(job)
    enforce(site)
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    assert (site.job(job).spec.account, site.job(job).spec.qos) == ("physics", "normal")


def test_the_job_of_a_user_without_any_account_says_so():
    site = unnamed()
    site.run(2)
    job = site.do(c.SubmitJob(spec_of(2).with_(user_id=4711, user_name="nemo"), now_s=site.now_s)).job_id
    enforce(site)
    site.wait()
    assert "its user has no default account" in site.why(job)
