"""Jobs that wait for jobs of other clusters."""

import pytest

from flurm.bridge import configure
from flurm.config import load
from flurm.core import commands as c
from flurm.core.records.enums import Reason, Refusal
from tests.federation.league import ACTIVE, League


def settled(league: League) -> None:
    league.talk()
    league.wait(1)
    league.talk()


@pytest.mark.parametrize(
    ("kind", "status", "reason"),
    [
        ("afterok", 0, Reason.NONE),
        ("afterok", 256, Reason.DEPENDENCY_NEVER_SATISFIED),
        ("afternotok", 256, Reason.NONE),
        ("afterany", 256, Reason.NONE),
    ],
)
def test_the_origin_of_a_job_tells_how_it_has_ended_wherever_it_ran(kind, status, reason):
    league = League("abc")
    first = league.b.submit()
    second = league.a.submit(dependency=f"{kind}:{first}", strict=True)
    assert league.start_on(league.c) == [first]
    settled(league)
    assert league.a.job(second).reason is Reason.DEPENDENCY and not league.b.has(second)
    league.c.end(first, status)
    settled(league)
    assert league.a.job(second).reason is reason
    assert league.b.has(second) == (reason is Reason.NONE) and not league.b.cluster.watches


def test_after_comes_true_when_a_job_starts_on_a_sibling():
    league = League()
    first = league.a.submit()
    second = league.a.submit(dependency=f"after:{first}")
    league.start_on(league.b)
    assert league.a.schedule() == [second]


def test_a_job_waits_for_all_of_a_siblings_array():
    league = League()
    array = league.b.submit(array="1-2")
    waits = league.a.submit(dependency=f"afterok:{array}")
    for _ in range(2):
        settled(league)
        assert league.a.job(waits).reason is Reason.DEPENDENCY
        league.b.end(*league.b.schedule())
    settled(league)
    assert league.a.schedule() == [waits]


@pytest.mark.keys("DependencyParameters.disable_remote_singleton")
@pytest.mark.parametrize("are_local", [False, True])
def test_a_singleton_waits_for_a_namesake_on_a_sibling_unless_the_site_says_not_to(are_local, tmp_path):
    (conf := tmp_path / "slurm.conf").write_text(
        "ClusterName=a\nSlurmctldHost=ctl\n" + "DependencyParameters=disable_remote_singleton\n" * are_local
    )
    config = load(None, overrides={"slurm_conf": str(conf)})
    settings = configure.command(config, now_s=0, keep_changes=False).settings
    league = League(singletons_are_local=settings.singletons_are_local)
    first = league.b.start(clusters="b", name="one")
    second = league.a.submit(name="one", dependency="singleton")
    settled(league)
    assert league.a.schedule() == [second] * are_local
    league.b.end(first)
    settled(league)
    assert league.a.schedule() == [second] * (not are_local)


def test_a_job_of_this_cluster_that_is_forgotten_or_never_was_cannot_be_waited_for():
    a = League().a
    gone = a.start()
    a.end(gone)
    a.do(c.PurgeJobs((gone,), now_s=1000))
    for dependency in (f"afterok:{gone}", f"afterany:{gone + 5}", f"afterany:{9 << 26}"):
        assert a.refused(dependency=dependency, strict=True) is Refusal.DEPENDENCY


def test_a_watch_ends_with_the_job_that_waits():
    league = League()
    waits = league.a.submit(dependency=f"afterok:{league.b.submit(hold=True)}")
    league.talk()
    assert league.b.cluster.watches
    league.a.kill(waits)
    league.talk()
    assert not league.b.cluster.watches


@pytest.mark.parametrize("leaves", "ab")
def test_a_dependency_has_failed_when_either_cluster_leaves(leaves):
    league = League()
    waits = league.a.submit(dependency=f"afterany:{league.b.submit(hold=True)}")
    del league.states[leaves]
    league.announce()
    assert league.a.job(waits).reason is Reason.DEPENDENCY_NEVER_SATISFIED


@pytest.mark.parametrize("heir", [False, True], ids=["old number free", "old number taken"])
def test_jobs_go_on_waiting_for_each_other_when_their_cluster_comes_back_under_another_number(heir):
    league = League()
    a = league.a
    first, tasks = a.start(), a.submit(array="0-1")
    waiting = [a.submit(dependency=f"afterok:{each}") for each in (first, tasks)]
    league.states = {}
    league.announce()
    a.number, league.b.number = 3, 1 if heir else 2
    league.states = {"a": ACTIVE, "b": ACTIVE}
    league.announce()
    waiting.append(a.submit(dependency=f"afterok:{first}"))
    settled(league)
    assert [a.job(each).reason for each in waiting] == [Reason.DEPENDENCY] * 3
    a.end(first)
    for _ in range(2):
        (task,) = a.schedule()
        a.end(task)
    assert not any(a.job(each).dependencies for each in waiting)
