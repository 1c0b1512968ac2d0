"""Hosts that are lost, or that return after the cluster has changed."""

import pytest

from tests.support.hosts.network import Network, needs_hosts
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]


def test_new_token_reconnects_a_node_whose_controllers_were_all_replaced():
    with Network() as network:
        controller, node = network.add("ctl1"), network.add("node1")
        commands = controller.init()
        node.check(commands.node)
        node.power_off()
        successor = network.add("ctl2")
        successor.check(commands.controller)
        controller.check("flurm leave")
        node.boot()
        node.check("flurmd; grep -q 'with a new token' /var/log/flurm/flurmd.log")
        node.check(successor.init().node)
        assert node.check("srun hostname", "alice") == "node1\n"


def test_controller_restarts_after_the_removal_of_a_lost_node_that_a_job_requires():
    with Network() as network:
        controller, node = network.add("ctl1"), network.add("node1")
        node.check(controller.init().node)
        node.check("sbatch -w node1 --wrap 'touch runs; sleep 999'; until [ -e runs ]; do sleep 0.1; done", "alice")
        node.power_off()
        controller.check("scontrol update nodename=node1 state=down reason=lost; scontrol delete nodename=node1")
        for command in ("flurm config set kill_wait=1", "flurm stop; flurm start"):
            controller.check(command)
            assert controller.check("squeue -h -j 1 -o %T") == "PENDING\n", command


def test_node_that_missed_a_notification_does_not_wait_for_its_next_poll():
    with Network() as network:
        controller, node = network.add("ctl1"), network.add("node1")
        commands = controller.init()
        # With this many nodes, the next poll comes only after the time limit of a command in this test.
        controller.check("flurm scontrol create 'nodename=spare[1-4000]' state=future")
        node.check(commands.node)
        controller.check(f"ip rule add to {node.address} prohibit; flurm config set kill_wait=77")
        controller.check("until grep -q 'cannot notify the node' /var/log/flurm/flurm.log; do sleep 0.1; done")
        controller.check(f"ip rule delete to {node.address} prohibit")
        node.check("until grep -q 'kill_wait = 77' /var/lib/flurm/cluster.json; do sleep 0.2; done")


def test_controller_joins_from_a_snapshot_whose_members_are_all_gone():
    with Network() as network:
        first, second, third, fourth, last = (network.add(f"ctl{number}") for number in range(1, 6))
        commands = first.init()
        for host in (second, third, fourth):  # The only snapshot is taken for the first of these.
            host.check(commands.controller)
        for host in (second, first):
            host.check("flurm leave")
        last.check(third.init().controller)
        assert "snapshot received" in last.check("cat /var/log/flurm/flurm.log")
