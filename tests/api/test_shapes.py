"""The flurm.toml that `flurm.testing.cluster` makes of its keywords."""

import pytest

import flurm
from flurm.config import load
from flurm.testing import USUAL, keeper


def configured(home, toml):
    return load(keeper._configured(home, **USUAL | {"toml": toml}))


def test_a_cluster_for_tests_may_have_the_name_of_a_site(tmp_path):
    assert configured(tmp_path, "").cluster_name == "test"
    assert configured(tmp_path, 'cluster_name = "hpc"').cluster_name == "hpc"


def test_a_key_in_a_comment_does_not_give_it_the_usual_port(tmp_path):
    assert configured(tmp_path, "# http_port = 8080").http_port == 0


def test_it_takes_a_further_node_that_says_where_it_is(tmp_path):
    nodes = configured(tmp_path, '[[flurm.nodes]]\nname = "big"\naddress = "127.0.0.1"\nport = 9999').nodes
    assert {each.name for each in nodes} == {"n1", "big"}


@pytest.mark.parametrize(
    ("toml", "said"),
    [
        ('slurmctld_port = 6817\nstate_dir = "here"', "sets its own slurmctld_port, state_dir"),
        ("[flurm]\nmin_job_age = 3", r"TOML lines for the \[flurm\] table: .*at line 1,"),
        ('[[flurm.nodes]]\nname = "big"', "an additional node needs address"),
    ],
)
def test_what_it_cannot_have_is_refused_by_name(tmp_path, toml, said):
    with pytest.raises(flurm.Error, match=said):
        configured(tmp_path, toml)
