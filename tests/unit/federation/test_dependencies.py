"""Tests of dependencies on jobs of other clusters."""

import pytest

from flurm.bridge import configure
from flurm.config import load
from flurm.core import commands as c
from flurm.core.records.enums import Reason, Refusal
from tests.support.federation.harness import ACTIVE, FederationHarness


def settle(fed: FederationHarness) -> None:
    """Deliver all messages, advance one second and deliver again."""
    fed.deliver_all()
    fed.wait(1)
    fed.deliver_all()


@pytest.mark.parametrize(
    ("kind", "status", "reason"),
    [
        ("afterok", 0, Reason.NONE),
        ("afterok", 256, Reason.DEPENDENCY_NEVER_SATISFIED),
        ("afternotok", 256, Reason.NONE),
        ("afterany", 256, Reason.NONE),
    ],
)
def test_origin_reports_dependency_result_wherever_job_ran(kind, status, reason):
    fed = FederationHarness("abc")
    first = fed.b.submit()
    second = fed.a.submit(dependency=f"{kind}:{first}", strict=True)
    assert fed.start_on(fed.c) == [first]
    settle(fed)
    assert fed.a.job(second).reason is Reason.DEPENDENCY and not fed.b.has(second)
    fed.c.end(first, status)
    settle(fed)
    assert fed.a.job(second).reason is reason
    assert fed.b.has(second) == (reason is Reason.NONE) and not fed.b.cluster.remote_dependencies


def test_after_dependency_is_satisfied_by_start_on_sibling():
    fed = FederationHarness()
    first = fed.a.submit()
    second = fed.a.submit(dependency=f"after:{first}")
    fed.start_on(fed.b)
    assert fed.a.schedule() == [second]


def test_dependency_on_remote_array_waits_for_all_tasks():
    fed = FederationHarness()
    array = fed.b.submit(array="1-2")
    dependent = fed.a.submit(dependency=f"afterok:{array}")
    for _ in range(2):
        settle(fed)
        assert fed.a.job(dependent).reason is Reason.DEPENDENCY
        fed.b.end(*fed.b.schedule())
    settle(fed)
    assert fed.a.schedule() == [dependent]


@pytest.mark.keys("DependencyParameters.disable_remote_singleton")
@pytest.mark.parametrize("are_local", [False, True])
def test_singleton_waits_for_sibling_job_unless_disabled(are_local, tmp_path):
    (conf := tmp_path / "slurm.conf").write_text(
        "ClusterName=a\nSlurmctldHost=ctl\n" + "DependencyParameters=disable_remote_singleton\n" * are_local
    )
    config = load(None, overrides={"slurm_conf": str(conf)})
    settings = configure.build_configure_command(config, now_s=0, keep_changes=False).settings
    fed = FederationHarness(singletons_are_local=settings.singletons_are_local)
    first = fed.b.start(clusters="b", name="one")
    second = fed.a.submit(name="one", dependency="singleton")
    settle(fed)
    assert fed.a.schedule() == [second] * are_local
    fed.b.end(first)
    settle(fed)
    assert fed.a.schedule() == [second] * (not are_local)


def test_dependency_on_purged_or_unknown_job_is_rejected():
    a = FederationHarness().a
    purged = a.start()
    a.end(purged)
    a.do(c.PurgeJobs((purged,), now_s=1000))
    for dependency in (f"afterok:{purged}", f"afterany:{purged + 5}", f"afterany:{9 << 26}"):
        assert a.submit_rejected(dependency=dependency, strict=True) is Refusal.DEPENDENCY


def test_remote_watch_is_removed_when_dependent_job_ends():
    fed = FederationHarness()
    dependent = fed.a.submit(dependency=f"afterok:{fed.b.submit(hold=True)}")
    fed.deliver_all()
    assert fed.b.cluster.remote_dependencies
    fed.a.kill(dependent)
    fed.deliver_all()
    assert not fed.b.cluster.remote_dependencies


@pytest.mark.parametrize("departing", "ab")
def test_dependency_fails_when_either_cluster_leaves(departing):
    fed = FederationHarness()
    dependent = fed.a.submit(dependency=f"afterany:{fed.b.submit(hold=True)}")
    del fed.states[departing]
    fed.announce()
    assert fed.a.job(dependent).reason is Reason.DEPENDENCY_NEVER_SATISFIED


@pytest.mark.parametrize("is_id_reused", [False, True], ids=["old number free", "old number taken"])
def test_dependencies_survive_rejoin_with_new_federation_id(is_id_reused):
    fed = FederationHarness()
    a = fed.a
    first, tasks = a.start(), a.submit(array="0-1")
    waiting = [a.submit(dependency=f"afterok:{job}") for job in (first, tasks)]
    fed.states = {}
    fed.announce()
    a.number, fed.b.number = 3, 1 if is_id_reused else 2
    fed.states = {"a": ACTIVE, "b": ACTIVE}
    fed.announce()
    waiting.append(a.submit(dependency=f"afterok:{first}"))
    settle(fed)
    assert [a.job(job).reason for job in waiting] == [Reason.DEPENDENCY] * 3
    a.end(first)
    for _ in range(2):
        (task,) = a.schedule()
        a.end(task)
    assert not any(a.job(job).dependencies for job in waiting)
