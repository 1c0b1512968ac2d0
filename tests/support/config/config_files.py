"""Helpers that write configuration files and then load or check them."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from flurm.cli.setup.check_config import command
from flurm.config import Config, ConfigError, Machine, load

HOST = Machine(
    hostname="box", cpus=8, sockets=1, cores_per_socket=4, threads_per_core=2, memory_mib=16000, tmp_disk_mib=500
)
USER = Machine(
    hostname="box", cpus=2, cores_per_socket=2, user="ann", is_root=False, state_home="/home/ann/.local/state"
)


def write_toml(tmp_path: Path, text: str) -> Path:
    path = tmp_path / "flurm.toml"
    path.write_text(text)
    return path


def load_toml(tmp_path: Path, text: str, machine: Machine = HOST) -> Config:
    return load(write_toml(tmp_path, text), machine=machine)


def load_error(tmp_path: Path, text: str) -> str:
    """Return the error message for an invalid flurm.toml, without the leading path."""
    path = write_toml(tmp_path, text)
    with pytest.raises(ConfigError) as error:
        load(path, machine=HOST)
    return str(error.value).removeprefix(f"{path}:")


def run_check(directory, file, text):
    """Write `text` to one configuration file and return the non-empty sections of the JSON report."""
    (directory / "slurm.conf").write_text("")
    (directory / file).write_text(f"{text}\n")
    sections = json.loads(CliRunner().invoke(command, ["--json", str(directory / "slurm.conf")]).output)
    return {name: rows for name, rows in sections.items() if rows}
