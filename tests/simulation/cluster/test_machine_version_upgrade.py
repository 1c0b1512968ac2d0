"""Simulates a rolling upgrade in which members gain a newer state machine version one by one."""

from pathlib import Path

import pytest

from flurm.bridge.nodes import gres
from flurm.core.versions import OLDEST_LIVE_VERSION
from flurm.simulation.tree.plan import Plan
from flurm.simulation.tree.world import ClusterWorld, _capture_logs
from tests.support.core.machine_versions import give_jobs_nice_from
from tests.thorough import thorough_only

pytestmark = thorough_only

SECONDS = 40.0
OLD, NEW = OLDEST_LIVE_VERSION, OLDEST_LIVE_VERSION + 1


def upgrade_controller(world, name):
    """Stop a controller and restart it a second later with support for the next machine version."""
    controller = world.controllers[name]
    controller.lose_power(keep_unsynced=True)
    controller.machine_versions = (1, NEW)
    world.scheduler.call_at(world.scheduler.now_s + 1.0, controller.start)


@pytest.mark.timeout(120)
def test_version_switches_at_same_entry_once_all_members_support_it(tmp_path: Path, monkeypatch):
    give_jobs_nice_from(monkeypatch, NEW)
    world = ClusterWorld(Plan(11, seconds=SECONDS), tmp_path)
    seen: list[tuple[int, bool]] = []

    def sample_versions() -> None:
        all_upgraded = all(member.machine_versions == (1, NEW) for member in world.controllers.values())
        clusters = [member.published.cluster for member in world.controllers.values() if member.published.known_cluster]
        seen.extend((cluster.machine_version, all_upgraded) for cluster in clusters)
        world.scheduler.call_at(world.scheduler.now_s + 0.5, sample_versions)

    for controller in world.controllers.values():
        controller.machine_versions = (1, OLD)
    for at_s, name in ((8.0, "c1"), (14.0, "c2"), (20.0, "c3")):
        world.scheduler.call_at(at_s, lambda name=name: upgrade_controller(world, name))
    world.scheduler.call_at(0.5, sample_versions)
    try:
        with _capture_logs(world):
            world.run()
        clusters = [member.published.cluster for member in world.controllers.values()]
    finally:
        world.close()
    assert world.checker.violations == []
    assert (NEW, False) not in seen and (OLD, False) in seen
    assert [cluster.machine_version for cluster in clusters] == [NEW] * 3
    # The workload holds some jobs, which resets their nice value but not their comment.
    is_new = [bool(clusters[0].jobs[job_id].spec.admin_comment) for job_id in sorted(clusters[0].jobs)]
    assert is_new == sorted(is_new) and set(is_new) == {False, True}


def test_nothing_is_proposed_until_a_live_version_is_active(tmp_path):
    world = ClusterWorld(Plan(11, seconds=15), tmp_path)
    seen = []

    def sample():
        published = [controller.published for controller in world.controllers.values()]
        seen.append((any(each.is_active_leader for each in published), any(each.cluster.nodes for each in published)))

    for controller in world.controllers.values():
        controller.machine_versions = (1, OLD - 1)
        world.scheduler.call_at(6.0, lambda member=controller: setattr(member, "machine_versions", (1, OLD)))
    for time_s in (5.5, 14.0):
        world.scheduler.call_at(time_s, sample)
    try:
        with _capture_logs(world):
            world.run()
    finally:
        world.close()
    assert (seen, world.checker.violations) == ([(False, False), (True, True)], [])


def gpus_known_at(world, times_s):
    """Run the simulation and sample whether controller c1 knows each node's devices.

    Return one set of booleans per time in `times_s`.
    """
    seen = []

    def sample():
        seen.append(
            {node.reported_gres is not None for node in world.controllers["c1"].published.cluster.nodes.values()}
        )

    for time_s in times_s:
        world.scheduler.call_at(time_s, sample)
    try:
        with _capture_logs(world):
            world.run()
    finally:
        world.close()
    assert world.checker.violations == []
    return seen


def test_nodes_registered_during_switch_reregister_at_next_heartbeat(tmp_path, monkeypatch):
    world, original = ClusterWorld(Plan(11, seconds=15), tmp_path), gres.parse_registered_devices
    monkeypatch.setattr(
        gres,
        "parse_registered_devices",
        lambda *args, **options: original(*args, **options) if world.scheduler.now_s > 8 else None,
    )
    assert gpus_known_at(world, (7.0, 14.0)) == [{False}, {True}]
