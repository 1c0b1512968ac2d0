"""Tests of AccountingStorageTRES in `scontrol show config`."""

from flurm.config import load
from flurm.config.show import config_fields


def test_gpus_are_tracked_by_default_without_slurm_conf(tmp_path):
    (tmp_path / "flurm.toml").write_text('[flurm]\ncluster_name = "here"\n')
    tracked = config_fields(load(tmp_path / "flurm.toml"))["accounting_storage_tres"]
    assert tracked.endswith(",pages,gres/gpu,gres/gpumem,gres/gpuutil")
