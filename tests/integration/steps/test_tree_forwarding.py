"""Requests from Slurm's commands are forwarded beyond TreeWidth to nodes that have no NodeAddr."""

from types import SimpleNamespace

import pytest

from flurm.node.daemon.srun_launch import srun_host
from protocol.wire import Address
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
WITH_TREE_WIDTH_1 = "(cat /etc/slurm/slurm.conf; echo TreeWidth=1) > narrow; SLURM_CONF=$PWD/narrow timeout -s KILL 15"


def test_forwarded_launch_connects_back_to_srun(site):
    assert site.check_output(f"{WITH_TREE_WIDTH_1} srun -N2 hostname | sort").split() == ["n1", "n2"]


def test_forwarded_attach_connects_back_to_sattach(site):
    task = "echo $SLURM_JOB_ID.0 > $(hostname); hostname; until [ -e seen ]; do sleep 0.1; done"
    begin = f"srun -N2 sh -c '{task}' &> /dev/null & until [ -s n1 -a -s n2 ]; do sleep 0.1; done"
    output = site.check_output(f"{begin}; {WITH_TREE_WIDTH_1} sattach $(cat n1) | (head -n 2; touch seen) | sort")
    assert output.split() == ["n1", "n2"]


def test_forwarding_works_if_first_node_resolves_itself_to_loopback(site):
    """Debian's /etc/hosts maps the host's own name to 127.0.1.1."""
    set_loopback = "sed -i 's/^NodeName=.*/NodeName=n1 NodeAddr=127.0.1.1\\nNodeName=n2/' narrow"
    srun = (
        WITH_TREE_WIDTH_1.replace("; SLURM_CONF", f"; {set_loopback}; SLURM_CONF")
        + " srun printenv SLURM_LAUNCH_NODE_IPADDR"
    )
    site.write("/mnt/alice/job", f"#!/bin/sh\n{srun}\n", "alice")
    assert site.check_output("sbatch -Q -W -N2 -o out job; sort out").split() == ["10.78.0.1", "127.0.0.1"]


def test_loopback_origin_of_forwarded_request_means_forwarding_host():
    def resolve_origin(origin, peer):
        return srun_host(SimpleNamespace(frame=SimpleNamespace(orig_addr=Address(origin, 1)), peer=peer))

    assert resolve_origin("127.0.0.1", "192.0.2.1") == resolve_origin("192.0.2.1", "192.0.2.2") == "192.0.2.1"
