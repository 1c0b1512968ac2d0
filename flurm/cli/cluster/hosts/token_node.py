"""Configures the client commands of a node that has nothing but `flurmd --token`, so that srun works in its jobs."""

import os
from pathlib import Path

import msgspec

from flurm.app import client_conf
from flurm.config import Config, builtin_munge_socket_path, load, render_slurm_conf
from flurm.config.discovery import CLIENT_CONF
from flurm.config.local_host import TOKEN_NODE_FILE, has_run_controller
from flurm.config.roles import ConfigRole
from flurm.controller.join.tokens import JoinClaims
from flurm.portable import trusted_paths
from flurm.storage.files import write_atomically

LIMITATION = (
    "a node started with `flurmd --token` receives neither the cluster's settings, such as HealthCheckProgram and "
    "Prolog, nor the addresses of new controllers"
)
ADVICE = "run `flurm init` on the controller and use `flurm join` instead; see docs/administration/compute-nodes.md"


def has_only_token(config: Config) -> bool:
    """Return whether neither an administrator nor a local controller has configured this host's clients."""
    if config.controllers or config.host_role or has_run_controller(config.state_dir):
        return False
    return Path(config.state_dir, TOKEN_NODE_FILE).exists() or not Path(config.state_dir, CLIENT_CONF).exists()


def configure_clients(config: Config, claims: JoinClaims, overrides: dict[str, object]) -> str:
    """Write the files through which commands find the cluster, and return the MUNGE socket that flurmd must serve.

    `overrides` are the settings from flurmd's options and token. Raises ConfigError, OSError or StorageError.
    """
    state_dir, munge_socket = Path(config.state_dir), builtin_munge_socket_path(config)
    settings = overrides | {
        "cluster_name": claims.cluster,
        "controllers": [{"host": entry.host, "port": entry.port} for entry in config.slurmd.controllers],
        "slurmctld_port": config.slurmd.controllers[0].port,
        "embedded_node": False,
        "munge_socket": munge_socket,
    }
    # The defaults of these keys would depend on the user who reads the file.
    settings |= {
        key: getattr(config, key) for key in ("state_dir", "log_dir", "spool_dir", "slurm_user", "slurmd_user")
    }
    clients = load(config.source, overrides=settings, role=ConfigRole.COMMAND)
    os.close(trusted_paths.make_directory(state_dir))
    write_atomically(state_dir / TOKEN_NODE_FILE, [msgspec.json.encode(settings)], 0o644)
    write_atomically(state_dir / CLIENT_CONF, [render_slurm_conf(clients).encode()], 0o644)
    client_conf.link(clients)
    return munge_socket
