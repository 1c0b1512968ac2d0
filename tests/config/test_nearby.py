"""Which controller `flurm status`, `flurm backup` and their kin mean where no file is named."""

import sys
from pathlib import Path

import pytest

from flurm.config.nearby import CONTROL_SOCKET, load_controllers

HAS = {"nothing": (), "stopped": ("raft",), "runs": ("raft", CONTROL_SOCKET)}


@pytest.mark.parametrize(
    ("own", "sites", "meant"),
    [
        ("nothing", "nothing", "own"),
        ("nothing", "stopped", "sites"),
        ("stopped", "stopped", "own"),
        ("stopped", "runs", "sites"),
        ("runs", "runs", "own"),
    ],
)
def test_a_controller_that_slurmctld_has_started_is_found_by_its_slurm_conf(tmp_path, monkeypatch, own, sites, meant):
    conf, loading = tmp_path / "slurm.conf", sys.modules["flurm.config.load"]
    conf.write_text(f"ClusterName=c\nSlurmctldHost=localhost\nStateSaveLocation={tmp_path}/sites\n")
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.setenv("SLURM_CONF", str(conf))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "own"))
    monkeypatch.setattr(loading, "STANDARD_FILES", ())
    monkeypatch.setattr(loading, "MACHINE_STATE", str(tmp_path / "own/flurm"))
    for whose, how in (("own", own), ("sites", sites)):
        for name in HAS[how]:
            (tmp_path / whose / "flurm" / name).mkdir(parents=True)
    assert Path(load_controllers().state_dir) == tmp_path / meant / "flurm"
