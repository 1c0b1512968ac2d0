"""A machine that reboots with other hardware gets that hardware, and keeps what `scontrol` has changed."""

import pytest
from msgspec.structs import replace

from flurm.bridge import configure, runtime_changes
from flurm.config import Machine, load
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Done
from flurm.core.records.enums import NodeFlag
from protocol.constants import MessageType
from protocol.messages import NodeRegistration
from tests.support.core.shared_lab import SharedLab
from tests.support.core.world import EMPTY_CLUSTER, ROOT

BOX = Machine(hostname="box", cpus=8, cores_per_socket=4, threads_per_core=2, memory_mib=16000, tmp_disk_mib=8000)
CHANGES = [
    {"memory_mib": 15999},
    {"memory_mib": 64000},
    {"tmp_disk_mib": 7999},
    {"cpus": 4, "threads_per_core": 1},
    {"cpus": 16, "sockets": 2},
]
PARTITIONS = [{"name": "debug", "default": True}, {"name": "spare"}]


def read(machine, **keys):
    config = load(None, machine=machine, overrides={"state_dir": "/nonexistent", "partitions": PARTITIONS, **keys})
    return config, configure.build_configure_command(config, now_s=1, keep_changes=True)


def commit(cluster, command):
    outcome = apply(cluster, c.decode(c.encode(command)))
    assert outcome.reply == Done()
    return outcome.cluster


def restart(cluster, machine, **keys):
    config, command = read(machine, **keys)
    return commit(cluster, runtime_changes.preserve(command, config, cluster))


def administered(**keys):
    cluster = restart(EMPTY_CLUSTER, BOX, **keys)
    cluster = commit(cluster, c.UpdatePartition(now_s=2, user_id=ROOT, name="debug", changes={"max_time_min": 77}))
    cluster = commit(cluster, c.DeletePartition(now_s=2, user_id=ROOT, name="spare"))
    return cluster.with_(nodes=cluster.nodes.set("box", cluster.nodes["box"].with_(weight=9, features=("fast",))))


@pytest.mark.parametrize("keys", [{}, {"proportional_defaults": True}], ids=["memory per CPU", "proportional"])
@pytest.mark.parametrize("change", CHANGES, ids=str)
def test_restart_applies_the_hardware_and_keeps_changes(change, keys):
    before, machine = administered(**keys), replace(BOX, **change)
    after, new = restart(before, machine, **keys), restart(EMPTY_CLUSTER, machine, **keys)
    assert after.nodes["box"] == new.nodes["box"].with_(weight=9, features=("fast",))
    assert (after.partitions, after.settings) == (before.partitions, new.settings)
    config, command = read(machine, **keys)
    assert runtime_changes.is_applied(runtime_changes.preserve(command, config, after), after)


def test_changed_setting_on_a_running_machine_with_new_hardware_keeps_changes():
    before, (config, command) = administered(), read(replace(BOX, memory_mib=15999), kill_wait=7)
    assert not runtime_changes.redefines(command, before)
    after = commit(before, runtime_changes.preserve_unless_redefined(command, config, before))
    assert after.partitions == before.partitions
    assert (after.settings.kill_wait_s, after.nodes["box"].real_memory_mib) == (7, 15999)


def test_edited_partition_still_discards_changes():
    after = restart(administered(), replace(BOX, memory_mib=15999), partitions=[{"name": "debug", "max_time": 5}])
    assert (after.partitions["debug"].max_time_min, after.nodes["box"].weight) == (5, 1)


@pytest.mark.parametrize(
    ("memory_mib", "tmp_disk_mib", "reason"),
    [(15999, 7999, ""), (15200, 7600, ""), (15199, 8000, "Low RealMemory"), (16000, 7599, "Low TmpDisk")],
)
def test_node_that_flurm_init_declared_is_drained_only_for_a_real_loss(memory_mib, tmp_disk_mib, reason):
    lab = SharedLab(nodes=[{"name": "n1", "memory": 16000, "tmp_disk": 8000}])
    report = NodeRegistration(node_name="n1", cpus=1, real_memory=memory_mib, tmp_disk=tmp_disk_mib)
    lab.send(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, report, ROOT)
    node = lab.node("n1")
    assert ((node.reason or "").partition(" (")[0], bool(node.flags & NodeFlag.DRAIN)) == (reason, bool(reason))
