"""Without enforced associations, a job that names a foreign account is charged to its user's default one."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.accounts import association_of
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from flurm.core.records.registry import Association
from flurm.core.records.registry import ClusterRecord as ClusterRow
from tests.support.core.world import ALICE
from tests.support.scheduling.site import SchedulingSite, make_spec


def charged_account(site: SchedulingSite, job_id: int) -> tuple[str | None, int | None]:
    """Return a job's (account name, association ID or None)."""
    job = site.job(job_id)
    association = association_of(site.cluster, job.spec, job.partition)
    return job.spec.account, association and association.id


def update(site: SchedulingSite, job_id: int, uid: int = ALICE, **changes: object) -> None:
    site.execute(c.UpdateJob(uid, Target(job_id), spec_changes=changes, now_s=site.now_s))


@pytest.mark.parametrize("account", ["nowhere", "arts"])
def test_foreign_account_falls_back_to_default(account):
    site = SchedulingSite()
    assert charged_account(site, site.run(account=account)) == ("physics", 5)


def test_update_to_foreign_account_falls_back_to_default():
    site = SchedulingSite()
    job = site.submit()
    update(site, job, account="nowhere")
    assert charged_account(site, job) == ("physics", 5)


def test_account_valid_in_one_partition_is_preserved():
    site = SchedulingSite("PartitionName=long Nodes=ALL")
    site.put_rows(Association("here", "arts", "alice", partition="long", id=7))
    assert site.job(site.submit(account="arts", partitions=("debug", "long"))).spec.account == "arts"


def test_user_without_default_account_keeps_requested_one():
    site = SchedulingSite()
    spec = make_spec(account="arts").with_(user_id=4711, user_name="nemo")
    assert charged_account(site, site.execute(c.SubmitJob(spec, now_s=site.now_s)).job_id) == ("arts", None)


def test_running_job_keeps_account_after_association_is_deleted():
    site = SchedulingSite()
    site.put_rows(association := Association("here", "arts", "alice", id=7))
    job = site.run(account="arts")
    site.put_rows(association.with_(deleted=True))
    site.add_qos("high")
    update(site, job, uid=0, qos="high")
    assert (site.job(job).spec.account, site.job(job).spec.qos) == ("arts", "high")


def test_foreign_account_is_rejected_when_enforced():
    site = SchedulingSite("AccountingStorageEnforce=associations")
    site.put_rows(ClusterRow("here"))
    assert site.submit(account="arts") is Refusal.INVALID_ACCOUNT


def test_requested_account_is_preserved_if_only_root_exists():
    site = SchedulingSite()
    others = [
        association for association in site.cluster.registry.associations.values() if association.account != "root"
    ]
    site.put_rows(
        *(association.with_(deleted=True) for association in others), Association("here", "root", "root", id=2)
    )
    assert charged_account(site, site.submit(user=0)) == ("root", 2)
    assert charged_account(site, site.submit(user=0, account="project")) == ("project", None)


def test_fallback_works_when_registry_has_only_associations():
    """An accounting daemon's copy of the registry has no account rows."""
    site = SchedulingSite()
    registry = site.cluster.registry
    site.cluster = site.cluster.with_(own_registry=registry.with_(accounts=type(registry.accounts)()))
    assert charged_account(site, site.run(account="nowhere")) == ("physics", 5)
