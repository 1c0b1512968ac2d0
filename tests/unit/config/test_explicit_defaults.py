"""Writing a default value into the configuration changes nothing."""

import json
import sys
from pathlib import Path

import msgspec
import pytest

from flurm.config import Machine, load, settings
from flurm.config.directories import SYSTEM_DIRECTORIES
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import RELEASES

ROOT = Machine(hostname="box", cpus=8, cores_per_socket=4, threads_per_core=2, memory_mib=16000, tmp_disk_mib=500)
USER = msgspec.structs.replace(ROOT, user="ann", is_root=False, state_home="/home/ann/.local/state")
SITE = "ClusterName=site\nSlurmctldHost=box\nNodeName=n1\nPartitionName=p Nodes=n1\n"
DEFAULT_APPLIED_ON_USE = {
    "EpilogTimeout", "PluginDir", "PrologTimeout", "SlurmctldDebug", "SlurmdDebug", "TopologyPlugin",
}  # fmt: skip
"""These stay None in the configuration, because their default follows another key, the platform or the client."""
TABLES = {
    "cluster": ("", settings.CLUSTER, lambda config: config),
    "site": ('slurm_conf = "slurm.conf"', settings.CLUSTER, lambda config: config),
    "slurmd": ("[flurm.slurmd]", settings.SLURMD, lambda config: config.slurmd),
    "node": ('[[flurm.nodes]]\nname = "n1"', settings.NODE, lambda config: config.nodes[0]),
    "partition": ('[[flurm.partitions]]\nname = "p"', settings.PARTITION, lambda config: config.partitions[0]),
}


@pytest.fixture(autouse=True)
def private_system_directories(tmp_path, monkeypatch):
    monkeypatch.setattr(sys.modules[load.__module__], "SYSTEM_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setitem(SYSTEM_DIRECTORIES, "spool_dir", str(tmp_path / "spool"))
    monkeypatch.setitem(SYSTEM_DIRECTORIES, "log_dir", str(tmp_path / "log"))


def load_text(directory: Path, text: str, machine: Machine = ROOT):
    (directory / "flurm.toml").write_text(f"[flurm]\n{text}\n")
    return load(directory / "flurm.toml", machine=machine)


def differing_fields(first, second) -> set[str]:
    names = set(first.__struct_fields__) - {
        "partitions_without_default_time",
        "detected_keys",
    }  # They record what was stated.
    return {name for name in names if getattr(first, name) != getattr(second, name)}


@pytest.mark.parametrize("machine", [ROOT, USER], ids=["root", "user"])
@pytest.mark.parametrize("table", TABLES)
def test_stating_the_default_of_any_key_changes_nothing(tmp_path, table, machine):
    (tmp_path / "slurm.conf").write_text(SITE + "SlurmctldPort=7000-7003\n")
    header, keys, record_of = TABLES[table]
    implicit = load_text(tmp_path, header, machine)
    changed = {}
    for key in keys:
        default = getattr(record_of(implicit), key.target, None)
        if key.name.startswith("propagate_resource_limits") and table == "cluster":
            continue  # Either key replaces the whole default, which is a value of the other.
        if default not in (None, ""):  # TOML has no way to write "unset".
            explicit = load_text(tmp_path, f"{header}\n{key.name} = {json.dumps(default)}", machine)
            changed[key.name] = differing_fields(implicit, explicit)
    assert changed == {name: set() for name in changed} != {}


def test_stating_the_default_of_any_slurm_conf_key_changes_only_the_stored_text(tmp_path):
    def load_site(line):
        (tmp_path / "slurm.conf").write_text(f"{line}\n{SITE}")
        return load_text(tmp_path, 'slurm_conf = "slurm.conf"')

    implicit = load_site("")
    changed = {
        key.name: differing_fields(implicit, load_site(f'{key.name}="{default}"')) - {"slurm"}
        for key in SLURM_CONF.keys
        if (default := key.default_in(RELEASES[-1]))
    }
    assert {name: fields for name, fields in changed.items() if fields}.keys() <= DEFAULT_APPLIED_ON_USE


@pytest.mark.parametrize(
    "line",
    ["boards = 1", "sockets = 1", "cores_per_socket = 4", "threads_per_core = 2", "memory = 16000", "tmp_disk = 500"],
)
def test_stating_detected_hardware_leaves_the_node_unchanged(tmp_path, line):
    assert load_text(tmp_path, f"[flurm.slurmd]\n{line}").nodes == load_text(tmp_path, "").nodes


@pytest.mark.parametrize("line", ["", 'state_dir = "state"'])
@pytest.mark.parametrize("spool", ["spool", "state/spool"])
def test_existing_spool_is_kept(tmp_path, line, spool):
    (tmp_path / spool).mkdir(parents=True)
    assert load_text(tmp_path, line).spool_dir == str(tmp_path / spool)


@pytest.mark.parametrize(("line", "spool"), [("", "spool"), ('state_dir = "state"', "state/spool")])
def test_host_with_both_spools_keeps_legacy_one_and_warns(tmp_path, line, spool):
    for subdir in ("spool", "state/spool"):
        (tmp_path / subdir).mkdir(parents=True)
    config = load_text(tmp_path, line)
    assert config.spool_dir == str(tmp_path / spool)
    assert f'set spool_dir = "{config.spool_dir}"' in config.warnings[0]
