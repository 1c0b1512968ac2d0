"""A host's copy of the cluster settings and the controller list, from which it starts without a controller."""

from pathlib import Path

import msgspec

from flurm.config.directories import is_spare
from flurm.config.errors import ConfigError
from flurm.config.records import ControllerAddress
from flurm.config.toml_source import TomlSource

CACHE_FILE = "cluster.json"
SOURCE_NAME = "cluster configuration"
"""Stands for the file name in errors about the cluster settings."""
DEFAULT_TEXT = "[flurm]\n"


class ClusterConfig(msgspec.Struct, frozen=True):
    """The cluster settings, as flurm.toml text, and the controllers. One file holds both, so updates are atomic."""

    text: str = DEFAULT_TEXT
    revision: int = 0
    controllers: tuple[ControllerAddress, ...] = ()
    is_seed: bool = False
    """Whether the controller on this host has yet to commit `text` as a new revision."""
    previous_text: str = DEFAULT_TEXT
    """In a seed, the single machine's settings. They apply until `flurm init` has also written flurm.toml."""
    uses_tls: bool = False
    """Whether connections to the daemons on other hosts must use TLS (`flurm.net.transport`)."""
    plain_nodes: tuple[tuple[str, int], ...] = ()
    """The exceptions: the addresses of nodes that run slurmd or have no credential."""


def read_cache(state_dir: str | Path) -> ClusterConfig:
    """Return the cached cluster configuration, or the defaults if there is none. Raises ConfigError."""
    path = Path(state_dir, CACHE_FILE)
    try:
        return msgspec.json.decode(path.read_bytes(), type=ClusterConfig)
    except FileNotFoundError, NotADirectoryError:
        return ClusterConfig()
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", file=str(path)) from error
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ConfigError(
            f"the cached cluster configuration is corrupt ({error}); copy the file from another host of the cluster, "
            "or delete it if this is the only controller",
            file=str(path),
        ) from error


def merge_into(file: TomlSource, cluster: ClusterConfig, hostname: str) -> None:
    """Add the cluster's settings and controllers to a host's own, which take precedence. Raises ConfigError."""
    file.inherit(TomlSource.parse(cluster.text, SOURCE_NAME))
    if "host_role" not in file.table:
        return
    controllers = {
        entry.name: {key: value for key, value in msgspec.structs.asdict(entry).items() if value}
        for entry in cluster.controllers
    }
    # A controller that is joining is not a Raft member yet.
    if file.table["host_role"] == "controller" and not is_spare(str(file.table["state_dir"])):
        name = str(file.table.get("controller_name", hostname))
        controllers.setdefault(name, {"name": name, "host": file.table.get("slurmctld_host", "localhost")})
    if controllers:
        file.table["controllers"] = list(controllers.values())
    file.table.setdefault("embedded_node", False)
