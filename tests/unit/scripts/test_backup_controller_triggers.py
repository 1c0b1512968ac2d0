"""Detection of unreachable backup controllers, and the trigger events for their failure and return."""

from types import SimpleNamespace

from immutables import Map

from flurm.config.records import Config, ControllerAddress
from flurm.controller.scripts.backup_controllers import triggers_for_change, unreachable_backups
from flurm.core.records.cluster import Cluster
from flurm.core.records.triggers import Trigger, TriggerKind

CONFIG = Config(
    slurmctld_host="10.0.0.2",
    controllers=tuple(ControllerAddress(f"10.0.0.{number}", 6817, f"c{number}") for number in (1, 2, 3)),
)


def cluster_with_trigger(kind):
    return Cluster(triggers=Map({1: Trigger(id=1, resource=3, kind=int(kind), program="/bin/tell", user_id=0)}))


def fake_peers(**silence_s):
    return SimpleNamespace(
        status=lambda: {name: SimpleNamespace(heard_s_ago=ago_s) for name, ago_s in silence_s.items()}
    )


def test_silent_or_never_seen_backup_is_down_and_primary_is_ignored():
    cluster = cluster_with_trigger(TriggerKind.BU_CTLD_FAIL)
    assert unreachable_backups(cluster, CONFIG, fake_peers(c1=60.0, c3=0.5)) == frozenset()
    assert unreachable_backups(cluster, CONFIG, fake_peers(c1=0.5, c3=60.0)) == {"c3"}
    assert unreachable_backups(cluster, CONFIG, fake_peers(c1=0.5, c3=None)) == {"c3"}


def test_backups_are_not_checked_without_trigger_or_peers():
    assert unreachable_backups(cluster_with_trigger(TriggerKind.DOWN), CONFIG, fake_peers(c3=60.0)) is None
    assert unreachable_backups(cluster_with_trigger(TriggerKind.BU_CTLD_FAIL), CONFIG, None) is None


def test_only_changes_in_backup_state_fire_events():
    c3_down, none_down = frozenset({"c3"}), frozenset()
    assert triggers_for_change(none_down, c3_down) == TriggerKind.BU_CTLD_FAIL
    assert triggers_for_change(c3_down, none_down) == TriggerKind.BU_CTLD_RES_OP
    assert triggers_for_change(c3_down, frozenset({"c2"})) == TriggerKind.BU_CTLD_FAIL | TriggerKind.BU_CTLD_RES_OP
    assert triggers_for_change(None, c3_down) == triggers_for_change(c3_down, c3_down) == TriggerKind(0)
