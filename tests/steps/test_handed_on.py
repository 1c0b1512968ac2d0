"""Slurm's commands reach more nodes than TreeWidth through other nodes, which this site knows by their names alone."""

import pytest

pytestmark = pytest.mark.slurm
NARROW = "(cat /etc/slurm/slurm.conf; echo TreeWidth=1) > narrow; SLURM_CONF=$PWD/narrow timeout -s KILL 15"


def test_a_node_behind_another_finds_its_srun(site):
    assert site.does(f"{NARROW} srun -N2 hostname | sort").split() == ["n1", "n2"]


def test_and_its_sattach(site):
    task = "echo $SLURM_JOB_ID.0 > $(hostname); hostname; until [ -e seen ]; do sleep 0.1; done"
    begin = f"srun -N2 sh -c '{task}' &> /dev/null & until [ -s n1 -a -s n2 ]; do sleep 0.1; done"
    seen = site.does(f"{begin}; {NARROW} sattach $(cat n1) | (head -n 2; touch seen) | sort")
    assert seen.split() == ["n1", "n2"]
