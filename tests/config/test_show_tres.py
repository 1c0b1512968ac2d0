"""`scontrol show config` names the resources that are accounted for."""

from flurm.config import load
from flurm.config.show import values


def test_gpus_are_among_them_without_a_slurm_conf(tmp_path):
    (tmp_path / "flurm.toml").write_text('[flurm]\ncluster_name = "here"\n')
    assert values(load(tmp_path / "flurm.toml"))["accounting_storage_tres"].endswith(",pages,gres/gpu")
