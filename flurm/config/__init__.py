"""Configuration loading: combines flurm.toml and slurm.conf into one validated `Config`.

Start with `load()`, which reads and validates everything at once and returns a frozen `Config` (see records.py). Any
mistake raises a `ConfigError` with the file, line, key, value and expected value.

Other modules derive data from a `Config`: the slurm.conf for Slurm's own programs (render.py), the response to
`scontrol show config` (show.py), authentication keys (auth.py) and the difference between two configurations
(reconfigure.py).

This package shares an import layer with `flurm.storage` and `flurm.tls`. It may import the layers below, such as
`flurm.core` and `protocol`, but not `flurm.net` or anything above it.
"""

import flurm.config.show as show
from flurm.config.auth import create_authenticator, create_signer, load_jwt_key, slurm_key_path
from flurm.config.configless import ConfigFiles, load_configless_files
from flurm.config.errors import ConfigError
from flurm.config.load import find_config_file, load
from flurm.config.machine import Machine, detect_machine
from flurm.config.membership import TlsFiles, tls_files
from flurm.config.munge_key import (
    builtin_munge_socket_path,
    load_or_create_munge_key,
    munge_key_path,
    munge_socket_path,
)
from flurm.config.reconfigure import ConfigChange, config_mtime_s, diff_configs, effective_config, shared_digest
from flurm.config.records import Config, ControllerAddress, NodeConfig, PartitionConfig, SlurmdConfig
from flurm.config.render import render_slurm_conf

__all__ = [
    "Config",
    "ConfigChange",
    "ConfigError",
    "ConfigFiles",
    "ControllerAddress",
    "Machine",
    "NodeConfig",
    "PartitionConfig",
    "SlurmdConfig",
    "TlsFiles",
    "builtin_munge_socket_path",
    "config_mtime_s",
    "create_authenticator",
    "create_signer",
    "detect_machine",
    "diff_configs",
    "effective_config",
    "find_config_file",
    "load",
    "load_configless_files",
    "load_jwt_key",
    "load_or_create_munge_key",
    "munge_key_path",
    "munge_socket_path",
    "render_slurm_conf",
    "shared_digest",
    "show",
    "slurm_key_path",
    "tls_files",
]
