"""Where associations are not enforced, a job in an account that is not its user's is charged to his default one."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.accounts import association_of
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from flurm.core.records.registry import Association
from flurm.core.records.registry import Site as ClusterRow
from tests.core.world import ALICE
from tests.scheduling.site import Site, spec_of


def charged(site: Site, job_id: int) -> tuple[str | None, int | None]:
    job = site.job(job_id)
    association = association_of(site.cluster, job.spec, job.partition)
    return job.spec.account, association and association.id


def update(site: Site, job_id: int, by: int = ALICE, **changes: object) -> None:
    site.do(c.UpdateJob(by, Target(job_id), spec_changes=changes, now_s=site.now_s))


@pytest.mark.parametrize("account", ["nowhere", "arts"])
def test_a_job_in_a_strange_account_is_charged_to_the_default_one(account):
    site = Site()
    assert charged(site, site.run(account=account)) == ("physics", 5)


def test_so_is_one_that_is_moved_there():
    site = Site()
    job = site.submit()
    update(site, job, account="nowhere")
    assert charged(site, job) == ("physics", 5)


def test_an_account_that_is_his_in_one_of_the_partitions_stays():
    site = Site("PartitionName=long Nodes=ALL")
    site.rows(Association("here", "arts", "alice", partition="long", id=7))
    assert site.job(site.submit(account="arts", partitions=("debug", "long"))).spec.account == "arts"


def test_a_user_without_a_default_account_keeps_the_one_that_he_names():
    site = Site()
    spec = spec_of(account="arts").with_(user_id=4711, user_name="nemo")
    assert charged(site, site.do(c.SubmitJob(spec, now_s=site.now_s)).job_id) == ("arts", None)


def test_a_running_job_keeps_an_account_that_its_user_has_left():
    site = Site()
    site.rows(his := Association("here", "arts", "alice", id=7))
    job = site.run(account="arts")
    site.rows(his.with_(deleted=True))
    site.qos("high")
    update(site, job, by=0, qos="high")
    assert (site.job(job).spec.account, site.job(job).spec.qos) == ("arts", "high")


def test_where_associations_are_enforced_it_is_refused():
    site = Site("AccountingStorageEnforce=associations")
    site.rows(ClusterRow("here"))
    assert site.submit(account="arts") is Refusal.INVALID_ACCOUNT


def test_before_any_account_is_made_the_name_stays():
    site = Site()
    others = [each for each in site.cluster.registry.associations.values() if each.account != "root"]
    site.rows(*(each.with_(deleted=True) for each in others), Association("here", "root", "root", id=2))
    assert charged(site, site.submit(user=0)) == ("root", 2)
    assert charged(site, site.submit(user=0, account="project")) == ("project", None)


def test_under_a_daemon_it_is_the_same_though_the_copy_of_its_registry_has_only_associations():
    site = Site()
    registry = site.cluster.registry
    site.cluster = site.cluster.with_(own_registry=registry.with_(accounts=type(registry.accounts)()))
    assert charged(site, site.run(account="nowhere")) == ("physics", 5)
