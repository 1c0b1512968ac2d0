"""Reconfiguration of three controllers: all switch together, and one with a stale file reports it."""

import os
import signal

import pytest

from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason())),
    thorough_only,
]


@pytest.fixture(scope="module")
def cluster():
    with HaCluster() as ha_cluster:
        yield ha_cluster


def write_configs(cluster, names, lines):
    """Reset the controllers' files to their original contents plus `lines` in the [flurm] table."""
    for name in names:
        text = cluster.sandbox.read(f"{cluster.config_path(name)}.first") or cluster.sandbox.read(
            cluster.config_path(name)
        )
        cluster.sandbox.write(f"{cluster.config_path(name)}.first", text)
        cluster.sandbox.write(cluster.config_path(name), text.replace("[flurm]\n", f"[flurm]\n{lines}", 1))


def config_states(cluster, controller):
    """Return the configuration state of each member, as reported by `controller`."""
    return {row["member"]: row["configuration"] for row in cluster.status(controller).get("members", [])}


def config_value(cluster, key):
    """Return a value from the leader's `scontrol show config`."""
    lines = cluster.command("scontrol show config").splitlines()
    return next((line.partition("=")[2].strip() for line in lines if line.startswith(f"{key} ")), "")


def reconfigure(cluster):
    result = cluster.sandbox.run("scontrol reconfigure")
    return result.exit, result.stderr.strip()


def transfer_leadership(cluster, name):
    cluster.flurm(f"cluster transfer-leadership {name} --config {cluster.config_path('c1')}")
    cluster.wait_until(f"{name} leads", lambda: cluster.wait_for_leader() == name)


def test_reconfigure_applies_to_all_controllers_and_survives_leader_change(cluster):
    write_configs(cluster, cluster.members, "max_job_count = 4321\nkill_wait = 7\n")
    assert reconfigure(cluster) == (0, "")
    same = dict.fromkeys(cluster.members, "same")
    for name in cluster.members:
        cluster.wait_until(f"{name} says that all have it", lambda name=name: config_states(cluster, name) == same)
    leader = cluster.wait_for_leader()
    transfer_leadership(cluster, next(name for name in cluster.members if name != leader))
    assert (config_value(cluster, "MaxJobCount"), config_value(cluster, "KillWait")) == ("4321", "7 sec")


def test_invalid_config_is_rejected_entirely(cluster):
    write_configs(cluster, cluster.members, 'max_job_count = 5\nkill_wait = "soon"\n')
    code, text = reconfigure(cluster)
    write_configs(cluster, cluster.members, "max_job_count = 4321\nkill_wait = 7\n")
    assert code == 1
    assert "kill_wait = 'soon'" in text and "slurm_reconfigure error: " in text
    assert (config_value(cluster, "MaxJobCount"), config_value(cluster, "KillWait")) == ("4321", "7 sec")


def test_stale_config_is_reported_and_not_reapplied_by_new_leader(cluster):
    transfer_leadership(cluster, "c1")
    write_configs(cluster, ("c1", "c3"), "max_job_count = 1234\nkill_wait = 7\n")
    assert reconfigure(cluster) == (0, "")
    expected = {"c1": "same", "c2": "DIFFERS", "c3": "same"}
    cluster.wait_until("c2 is reported", lambda: config_states(cluster, "c3") == expected)
    message = "cannot apply the cluster's new configuration"
    cluster.wait_until("c2 says so", lambda: message in cluster.sandbox.read(f"{CLUSTER_DIR}/c2.out.log"))
    assert "c2" in cluster.status("c1")["warning"]

    transfer_leadership(cluster, "c2")
    cluster.wait_until("c2 knows", lambda: "files are older" in cluster.sandbox.read(f"{CLUSTER_DIR}/c2.out.log"))
    cluster.kill("c2")
    cluster.wait_for_leader(("c1", "c3"), other_than="c2")
    assert config_states(cluster, "c1") | {"c2": ""} == {"c1": "same", "c2": "", "c3": "same"}
    cluster.start("c2")
    cluster.wait_until("c2 is reported again", lambda: config_states(cluster, "c3") == expected)

    write_configs(cluster, ("c2",), "max_job_count = 1234\nkill_wait = 7\n")
    assert reconfigure(cluster) == (0, "")
    same = dict.fromkeys(cluster.members, "same")
    cluster.wait_until("c2 has it now", lambda: config_states(cluster, "c2") == same)


def test_sighup_to_any_controller_reconfigures_cluster(cluster):
    transfer_leadership(cluster, "c1")
    write_configs(cluster, cluster.members, "max_job_count = 77\n")
    os.kill(cluster.pid_of("c3"), signal.SIGHUP)
    cluster.wait_until("all have it", lambda: config_value(cluster, "MaxJobCount") == "77")
    same = dict.fromkeys(cluster.members, "same")
    cluster.wait_until("and say so", lambda: config_states(cluster, "c2") == same)
