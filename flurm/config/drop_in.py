"""Configuration of a daemon that runs as a drop-in replacement for slurmctld or slurmd.

It reads slurm.conf from the same locations as Slurm. Settings without a slurm.conf key (http_port, raft_port, key paths
and so on) can go in a flurm.toml in the standard location. Without that file, HTTP is disabled.
"""

import os
from collections.abc import Mapping
from pathlib import Path

import msgspec

import flurm.config.client_settings as client_settings
from flurm.config.addresses import is_loopback, wildcard_address
from flurm.config.debug_levels import INFO, from_slurm_level
from flurm.config.load import find_config_file, load
from flurm.config.records import Config
from flurm.config.roles import ConfigRole

SYSTEM_SLURM_CONF = "/etc/slurm/slurm.conf"


def slurm_conf_path(explicit: str | None) -> Path:
    """Return the absolute path of slurm.conf: `explicit`, else $SLURM_CONF, else Slurm's default."""
    return Path(explicit or os.environ.get("SLURM_CONF") or SYSTEM_SLURM_CONF).absolute()


def load_drop_in(
    slurm_conf: Path,
    level_key: str,
    *,
    verbosity: int = 0,
    overrides: Mapping[str, object] | None = None,
    role: ConfigRole = ConfigRole.CONTROLLER,
) -> Config:
    """Load a site's slurm.conf, plus flurm.toml if one exists. Raises ConfigError if either is invalid.

    Args:
        level_key: The key that sets this daemon's log level, SlurmctldDebug or SlurmdDebug.
        verbosity: The number of levels to add to it, as requested with -v.
    """
    toml_path = find_config_file()
    no_http = {} if toml_path is not None else {"http_port": 0}
    comments = client_settings.read_comments(slurm_conf) if role is ConfigRole.COMMAND else {}
    overrides = {**no_http, **{f"slurm.{name}": text for name, text in comments.items()}, **(overrides or {})}
    config = load(toml_path, overrides={**overrides, "slurm_conf": str(slurm_conf)}, role=role)
    level = config.slurmctld_debug if level_key == "SlurmctldDebug" else config.slurmd_debug
    if verbosity or level is not None:
        config = msgspec.structs.replace(
            config, log_level=from_slurm_level((INFO if level is None else level) + verbosity)
        )
    # Slurm's daemons listen on all addresses by default.
    if not _binds_single_address(config):
        config = msgspec.structs.replace(config, slurmctld_host=wildcard_address(config))
    return config


def controller_listen_address(config: Config) -> str:
    """Return the address on which a controller listens for clients, however it was started.

    SlurmctldAddr can move between hosts, so it requires the wildcard address.
    """
    has_floating_address = config.slurmctld_addr and not _binds_single_address(config)
    return wildcard_address(config) if has_floating_address else config.slurmctld_host


def is_controller_host(config: Config) -> bool:
    """Return whether a SlurmctldHost line names this host."""
    return config.controller_name in {controller.name for controller in config.controllers}


def pid_path(config: Config, key: str, name: str, host: str) -> Path:
    """Return the path that `key` (SlurmctldPidFile or SlurmdPidFile) sets, with %n and %h expanded."""
    return _expand_path(config.slurmctld_pid_file if key == "SlurmctldPidFile" else config.slurmd_pid_file, name, host)


def log_path(config: Config, key: str, name: str, host: str) -> Path | None:
    """Return the path of SlurmctldLogFile or SlurmdLogFile with %n and %h expanded, or None for syslog."""
    pattern = config.slurmctld_log_file if key == "SlurmctldLogFile" else config.slurmd_log_file
    return None if pattern is None else _expand_path(pattern, name, host)


def _expand_path(pattern: str, name: str, host: str) -> Path:
    """Replace %n with the node name and %h with the host name."""
    return Path(pattern.replace("%n", name).replace("%h", host))


def _binds_single_address(config: Config) -> bool:
    """Return whether a loopback address, NoInAddrAny or NoCtldInAddrAny rules out the wildcard address."""
    return is_loopback(config.slurmctld_host) or config.no_in_addr_any or config.no_ctld_in_addr_any
