"""Jobs accepted before any accounts were known get their default account and QOS later."""

from flurm.bridge import configure
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.registry import NORMAL_QOS_ID, Qos
from flurm.core.records.registry import ClusterRecord as ClusterRow
from tests.support.scheduling.site import REGISTRY_ROWS, SchedulingSite, load_config, make_spec

ENFORCED = "AccountingStorageEnforce=qos"


def test_existing_jobs_get_defaults_when_qos_becomes_enforced():
    site = site_without_accounting()
    running, waiting = site.run(2), site.run(2)
    enforce_qos(site)
    assert {(site.job(job_id).spec.account, site.job(job_id).spec.qos) for job_id in (running, waiting)} == {
        ("physics", "normal")
    }
    site.cancel(running)
    assert site.states(waiting) == "RUNNING"


def test_job_submitted_before_first_registry_sync_runs_after_it():
    site = SchedulingSite()
    site.execute(
        configure.build_configure_command(
            load_config(ENFORCED, "AccountingStoragePort=6819"), now_s=site.now_s, keep_changes=False
        )
    )
    job = site.submit()
    site.put_rows(ClusterRow("here"), Qos("normal", NORMAL_QOS_ID))  # A large registry arrives in batches.
    site.put_rows(*REGISTRY_ROWS)
    assert (site.states(job), site.job(job).spec.account, site.job(job).spec.qos) == ("RUNNING", "physics", "normal")


def site_without_accounting() -> SchedulingSite:
    site = SchedulingSite(nodes=1)
    site.cluster = site.cluster.with_(accounting=site.cluster.accounting.with_(is_configured=False))
    return site


def enforce_qos(site: SchedulingSite) -> None:
    site.execute(
        configure.build_configure_command(load_config(ENFORCED, nodes=1), now_s=site.now_s, keep_changes=False)
    )


def test_job_with_explicit_qos_gets_default_account():
    site = site_without_accounting()
    job = site.run(2, qos="normal")
    enforce_qos(site)
    assert site.job(job).spec.account == "physics"


def test_finished_job_gets_defaults_on_requeue():
    site = site_without_accounting()
    job = site.run(2)
    site.cancel(job)
    enforce_qos(site)
    site.execute(c.RequeueJob(0, Target(job), now_s=site.now_s))
    assert (site.job(job).spec.account, site.job(job).spec.qos) == ("physics", "normal")


def test_explanation_mentions_missing_default_account():
    site = site_without_accounting()
    site.run(2)
    job = site.execute(c.SubmitJob(make_spec(2).with_(user_id=4711, user_name="nemo"), now_s=site.now_s)).job_id
    enforce_qos(site)
    site.wait()
    assert "its user has no default account" in site.explain(job)
