"""Validates a controller's membership and TLS files in a cluster with several controllers.

Clients and node daemons read the same configuration but are not members and have no certificates. The controller
therefore runs these checks at startup, and `load()` does not.
"""

import os
from pathlib import Path

import msgspec

from flurm.config.errors import ConfigError
from flurm.config.records import Config, ControllerAddress


class TlsFiles(msgspec.Struct, frozen=True):
    """The paths of the cluster's CA certificate and this controller's certificate and key, in PEM format."""

    ca: str
    certificate: str
    key: str


def tls_files(config: Config) -> TlsFiles | None:
    """Return the files that authenticate this controller to its peers, or None if it has no peers.

    Raises ConfigError if it is missing from `controllers`, that list has duplicates, or a file is unreadable.
    """
    if len(config.controllers) < 2:
        # A managed controller that once joined may since have become the only member.
        if not config.raft_bootstrap and not config.host_role:
            raise _config_error(
                config,
                "this controller is set to join an existing cluster, so `controllers` must also list that "
                "cluster's controllers",
                "raft_bootstrap",
                False,
            )
        return None
    _check_membership(config)
    for key in ("raft_ca", "raft_certificate", "raft_key"):
        path = getattr(config, key)
        if not os.access(path, os.R_OK):
            raise _config_error(config, f"{_unreadable_reason(path)}; {_certificate_hint(config)}", key, path)
    return TlsFiles(config.raft_ca, config.raft_certificate, config.raft_key)


def _check_membership(config: Config) -> None:
    """Raise ConfigError unless `controllers` has a matching entry for this controller and no duplicates."""
    local = config.local_controller
    if local is None:
        here = f"{config.slurmctld_host}:{config.slurmctld_port}"
        expected = (
            "this controller is missing from the list; add an entry that matches its slurmctld_host and "
            f"slurmctld_port ({here}) or its controller_name ({config.controller_name})"
        )
        raise _config_error(config, expected, "controllers", _format_controllers(config.controllers))
    if local.raft_port not in (0, config.raft_port):
        expected = f"does not match the raft_port of this controller's entry in `controllers` ({local.raft_port})"
        raise _config_error(config, expected, "raft_port", config.raft_port)
    members = config.members()
    if len(members) < len(config.controllers) or len(set(members.values())) < len(members):
        expected = "each controller needs a unique name and a unique address"
        raise _config_error(config, expected, "controllers", _format_controllers(config.controllers))


def _format_controllers(controllers: tuple[ControllerAddress, ...]) -> str:
    """List controllers as `name host:port` for an error message, with "-" for a missing name."""
    return ", ".join(f"{entry.name or '-'} {entry.host}:{entry.port}" for entry in controllers)


def _unreadable_reason(path: str) -> str:
    """Return the error text for an unreadable file: either it is missing or access is denied."""
    return "the current user cannot read this file" if Path(path).exists() else "the file does not exist"


def _certificate_hint(config: Config) -> str:
    """Return instructions for creating the missing TLS certificates."""
    names = " ".join(config.members())
    cluster = f"--cluster {config.cluster_name} " if config.cluster_name != Config().cluster_name else ""
    return (
        f"create TLS certificates for all controllers with `flurm cert bootstrap {cluster}DIR {names}` and copy "
        f"DIR/{config.member_name}/*.pem to {Path(config.raft_certificate).parent}"
    )


def _config_error(config: Config, expected: str, key: str, value: object) -> ConfigError:
    """Build a ConfigError for `key` in the file that `config` came from. `expected` is the message."""
    return ConfigError(expected, file=config.source or "defaults", key=key, value=value)
