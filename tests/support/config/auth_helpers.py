"""Helpers that write keys and load a configuration with given authentication settings."""

from pathlib import Path

from flurm.config import (
    Machine,
    load,
)

HOST = Machine(hostname="ctl1", is_root=False)
SITE = "ClusterName=site\nSlurmctldHost=ctl1(127.0.0.1)\nNodeName=n1\nPartitionName=p Nodes=n1\n"


def load_config(tmp_path: Path, text: str = "", slurm_conf: str | None = None):
    """Load a flurm.toml with `text`, and optionally a slurm.conf with the extra lines `slurm_conf`."""
    if slurm_conf is not None:
        (tmp_path / "slurm.conf").write_text(SITE + slurm_conf)
        text += '\nslurm_conf = "slurm.conf"'
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "state"\n{text}\n')
    return load(tmp_path / "flurm.toml", machine=HOST)


def write_key(path: Path, secret: bytes, mode: int = 0o600) -> None:
    path.write_bytes(secret)
    path.chmod(mode)
