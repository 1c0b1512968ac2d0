"""Slurm's commands reach more nodes than TreeWidth through other nodes, which this site knows by their names alone."""

from types import SimpleNamespace

import pytest

from actors.node_daemon.srun_launch import host_of
from protocol.wire import Address
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
NARROW = "(cat /etc/slurm/slurm.conf; echo TreeWidth=1) > narrow; SLURM_CONF=$PWD/narrow timeout -s KILL 15"


def test_a_node_behind_another_finds_its_srun(site):
    assert site.does(f"{NARROW} srun -N2 hostname | sort").split() == ["n1", "n2"]


def test_and_its_sattach(site):
    task = "echo $SLURM_JOB_ID.0 > $(hostname); hostname; until [ -e seen ]; do sleep 0.1; done"
    begin = f"srun -N2 sh -c '{task}' &> /dev/null & until [ -s n1 -a -s n2 ]; do sleep 0.1; done"
    seen = site.does(f"{begin}; {NARROW} sattach $(cat n1) | (head -n 2; touch seen) | sort")
    assert seen.split() == ["n1", "n2"]


def test_also_where_srun_runs_on_the_first_and_that_takes_its_own_name_for_the_loopback(site):
    """As Debian's /etc/hosts has it."""
    own = "sed -i 's/^NodeName=.*/NodeName=n1 NodeAddr=127.0.1.1\\nNodeName=n2/' narrow"
    srun = NARROW.replace("; SLURM_CONF", f"; {own}; SLURM_CONF") + " srun printenv SLURM_LAUNCH_NODE_IPADDR"
    site.write("/mnt/alice/job", f"#!/bin/sh\n{srun}\n", "alice")
    assert site.does("sbatch -Q -W -N2 -o out job; sort out").split() == ["10.78.0.1", "127.0.0.1"]


def test_the_loopback_of_a_slurmd_that_has_handed_a_request_on_is_that_host():
    def found(origin, peer):
        return host_of(SimpleNamespace(frame=SimpleNamespace(orig_addr=Address(origin, 1)), peer=peer))

    assert found("127.0.0.1", "192.0.2.1") == found("192.0.2.1", "192.0.2.2") == "192.0.2.1"
