"""The history of the managed configuration in the replicated state."""

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.apply import apply
from flurm.core.configuration import MAX_REVISIONS
from flurm.core.effects import Done, Rejected
from flurm.core.records.cluster import Cluster, ConfigRevision, Settings
from flurm.core.versions import VERSIONS
from tests.support.core.world import World

EMPTY = Cluster(machine_version=max(VERSIONS))


def change(cluster, number, **settings):
    revision = ConfigRevision(number, f"# {number}", 0, "root", 100, "edit") if number else None
    command = c.Configure(
        now_s=100, settings=Settings(**settings), nodes=(), partitions=(), fingerprint="f", revision=revision
    )
    return apply(cluster, c.decode(c.encode(command)))


def test_second_change_of_the_same_revision_is_rejected():
    outcome = change(change(EMPTY, 1, kill_wait_s=1).cluster, 1, kill_wait_s=2)
    assert isinstance(outcome.reply, Rejected)
    assert (outcome.cluster.settings.kill_wait_s, len(outcome.cluster.config_history)) == (1, 1)


def test_rejected_settings_leave_no_revision():
    outcome = change(change(EMPTY, 1).cluster, 2, cluster_name="other")
    assert isinstance(outcome.reply, Rejected)
    assert len(outcome.cluster.config_history) == 1


def test_reconfigure_keeps_the_history():
    cluster = change(EMPTY, 1).cluster
    assert change(cluster, None).cluster.config_history == cluster.config_history


def test_oldest_revision_is_dropped():
    cluster = EMPTY
    for number in range(1, MAX_REVISIONS + 2):
        cluster = change(cluster, number).cluster
    assert [revision.number for revision in cluster.config_history] == list(range(2, MAX_REVISIONS + 2))


def test_revision_without_declared_nodes_may_end_jobs():
    world = World()
    job_id = world.submit()
    outcome = change(world.cluster, 1, cluster_name=world.cluster.settings.cluster_name)
    assert outcome.cluster.jobs[job_id].state.is_finished


def test_history_survives_a_snapshot():
    cluster = change(change(EMPTY, 1).cluster, 2).cluster
    assert snapshot.load(snapshot.dump(cluster)).config_history == cluster.config_history


def test_restart_is_accepted_while_a_job_requires_a_joined_node_that_has_left():
    world = World(settings=Settings(max_node_count=2))
    restart, nodes = world.log[0].with_(nodes=(), keep_changes=True), world.log[0].nodes
    world.do(restart.with_(revision=ConfigRevision(1, "[flurm]")))
    assert world.do(c.CreateNodes(0, nodes, now_s=world.now_s)) == Done()
    world.submit(required_nodes="n1")
    assert world.do(c.DeleteNodes(0, "n1", now_s=world.now_s)) == Done()
    assert world.do(restart) == Done()


def test_truncated_file_is_rejected_on_a_cluster_that_used_to_be_managed():
    world = World()
    world.do(world.log[0].with_(revision=ConfigRevision(1, "[flurm]")))
    world.start()
    assert isinstance(world.do(world.log[0].with_(nodes=())), Rejected)
