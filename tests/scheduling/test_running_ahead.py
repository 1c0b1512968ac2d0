"""The timetable, and what else runs a cluster ahead, where jobs need burst buffers or nodes that are away for now."""

from flurm.console.timetable import timetable
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.record import UNLIMITED
from flurm.sched.replay import Replay
from tests.buffers.site import Depot
from tests.core.site import Site
from tests.federation.league import League
from tests.power.site import Cloud


def runs(site) -> dict[int, tuple[int, int]]:
    """From when to when each job would run, in minutes from now."""
    replay = Replay(site.cluster, site.now_s)
    list(replay.moments())
    return {job.id: ((job.start_s - site.now_s) // 60, (job.end_s - site.now_s) // 60) for job in replay.runs}


def test_nodes_that_are_powered_down_come_for_their_jobs():
    site = Cloud()
    waking = site.place("c1", time_limit_min=10)
    site.after()
    first, second = (site.submit(required_nodes="c2", min_cpus=2, num_tasks=2, time_limit_min=5) for _ in range(2))
    assert runs(site) == {waking: (0, 10), first: (0, 5), second: (5, 10)}


def test_a_node_that_has_never_been_there_keeps_the_cards_that_it_declares():
    site = Cloud("GresTypes=gpu", "NodeName=g1 CPUs=2 RealMemory=1000 Gres=gpu:a100:1 State=CLOUD")
    first, second = (site.submit(tres_per_node="gres:gpu:1", time_limit_min=5) for _ in range(2))
    assert runs(site) == {first: (0, 5), second: (5, 10)}


def test_a_job_waits_until_idle_nodes_have_made_room_under_max_powered_nodes():
    site = Cloud("SlurmctldParameters=max_powered_nodes=2")
    job = site.submit(required_nodes="c1", time_limit_min=5)
    assert runs(site) == {job: (1, 6)}


def test_jobs_get_their_burst_buffers_as_the_pool_has_room():
    site = Depot()
    staging, waiting = site.ask(8, time_limit_min=10), site.ask(8, time_limit_min=5)
    assert runs(site) == {staging: (0, 10), waiting: (10, 15)}


def test_nodes_are_back_after_their_reboot_and_their_resume_after():
    site = Site()
    site.do(c.RebootNodes(now_s=site.now_s, user_id=0, names="n1", asap=True))
    drain = c.UpdateNode(now_s=site.now_s, user_id=0, names="n2", state="drain", reason="fan")
    drain = drain.with_(changes={"resume_s": site.now_s + 600})
    assert site.do(drain)
    first, second = (site.submit(required_nodes=name, time_limit_min=5) for name in ("n1", "n2"))
    assert runs(site) == {first: (0, 5), second: (10, 15)}


def test_a_sibling_is_given_the_locks_that_it_asks_for():
    league = League()
    first, second = (league.a.submit(time_limit_min=5) for _ in range(2))
    league.talk()
    assert runs(league.b) == {first: (0, 5), second: (5, 10)}


def test_a_job_that_a_sibling_runs_does_not_wait_at_its_origin():
    league = League()
    league.a.submit()
    league.start_on(league.b)
    assert timetable(league.a.cluster, league.a.now_s, 1, ())["waiting"] == 0


def test_a_job_that_nobody_resumes_has_no_end():
    site = Site()
    job = site.submit(time_limit_min=5)
    site.schedule()
    site.do(c.LaunchDone(job, 0, now_s=site.now_s))
    site.do(c.SuspendJob(0, Target(job), now_s=site.now_s))
    assert [row["end"] for row in timetable(site.cluster, site.now_s + 600, 1, ())["rows"]] == ["suspended"]


def test_a_job_without_a_time_limit_has_no_end():
    site = Site("PartitionName=long Nodes=ALL")
    site.submit(time_limit_min=UNLIMITED, partitions=("long",))
    assert [row["end"] for row in timetable(site.cluster, site.now_s, 1, ())["rows"]] == ["none"]
