"""Tests of the flurm.toml that `flurm.testing.cluster` generates from its arguments."""

import pytest

import flurm
from flurm.config import load
from flurm.testing import DEFAULT_OPTIONS, launcher


def load_generated_config(home, toml):
    return load(launcher._write_config(home, **DEFAULT_OPTIONS | {"toml": toml}))


def test_cluster_name_can_be_overridden(tmp_path):
    assert load_generated_config(tmp_path, "").cluster_name == "test"
    assert load_generated_config(tmp_path, 'cluster_name = "hpc"').cluster_name == "hpc"


def test_commented_out_key_does_not_restore_default_port(tmp_path):
    assert load_generated_config(tmp_path, "# http_port = 8080").http_port == 0


def test_extra_node_with_address_is_accepted(tmp_path):
    nodes = load_generated_config(tmp_path, '[[flurm.nodes]]\nname = "big"\naddress = "127.0.0.1"\nport = 9999').nodes
    assert {node.name for node in nodes} == {"n1", "big"}


@pytest.mark.parametrize(
    ("toml", "message"),
    [
        ('slurmctld_port = 6817\nstate_dir = "here"', "sets its own slurmctld_port, state_dir"),
        ("[flurm]\nmin_job_age = 3", r"TOML lines for the \[flurm\] table: .*at line 1,"),
        ('[[flurm.nodes]]\nname = "big"', "an additional node needs address"),
    ],
)
def test_unsupported_toml_error_names_the_problem(tmp_path, toml, message):
    with pytest.raises(flurm.Error, match=message):
        load_generated_config(tmp_path, toml)
