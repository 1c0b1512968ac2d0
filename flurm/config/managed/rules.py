"""The keys that the cluster settings may contain, given that every user of every host can read them."""

import re
from collections.abc import Iterator

from flurm.config import toml_lines
from flurm.config.errors import ConfigError
from flurm.config.managed.cache import SOURCE_NAME
from flurm.config.managed.secret_keys import locate_secrets
from flurm.config.records import Config
from flurm.config.toml_source import TomlSource

MAX_TEXT_BYTES = 256 << 10
HOST_KEYS = frozenset({
    "host_role", "controller_name", "slurmctld_host", "state_dir", "log_dir", "spool_dir", "checkpoint_dir",
    "raft_bootstrap", "raft_ca", "raft_certificate", "raft_key", "munge_key", "munge_socket", "slurm_key", "jwt_key",
    "embedded_node", "slurmd",
})  # fmt: skip
"""The keys that describe one host and so belong in its own flurm.toml."""
FIXED_KEYS = (
    "cluster_name", "slurmctld_port", "slurmctld_port_count", "raft_port", "auth_type", "cred_type", "slurm_user",
)  # fmt: skip
"""The keys by which hosts reach and trust each other. A host that missed a change could never fetch it."""
_UNSUPPORTED_KEYS = {
    "controllers": "the controller list follows the Raft membership; use `flurm join` and `flurm leave`",
    "slurm_conf": "a managed cluster has no slurm.conf; put Slurm's keys in [flurm.slurm]",
}


def check_cluster_text(text: str, previous_text: str = "") -> None:
    """Raise ConfigError if the cluster settings are empty or too long, or contain a secret or a key of one host.

    A secret that an earlier release let into `previous_text` may stay, so that it does not block other changes.
    """
    if len(text.encode(errors="replace")) > MAX_TEXT_BYTES:
        raise ConfigError(f"expected at most {MAX_TEXT_BYTES >> 10} KiB", file=SOURCE_NAME)
    if re.search("[\ud800-\udfff]", text):
        raise ConfigError("not TOML: expected UTF-8 text", file=SOURCE_NAME)
    if not text.strip():
        raise ConfigError("the text is empty; to use the defaults, leave a [flurm] line in it", file=SOURCE_NAME)
    source = TomlSource.parse(text, SOURCE_NAME)
    for key in source.table:
        if key in HOST_KEYS:
            raise source.error("this key describes one host; set it in that host's flurm.toml", (key,))
        if key in _UNSUPPORTED_KEYS:
            raise source.error(_UNSUPPORTED_KEYS[key], (key,))
    exposed = set(locate_secrets(TomlSource.parse(previous_text, SOURCE_NAME).table))
    for path, value in locate_secrets(source.table):
        if (path, value) not in exposed:
            raise source.error(
                "every user can read the cluster configuration, so it must not contain a secret; set this key in the "
                "flurm.toml of each controller",
                path,
            )


def find_secrets(value: object, path: toml_lines.Path = ()) -> Iterator[toml_lines.Path]:
    """Yield the path of each password within a TOML value."""
    return (found for found, _ in locate_secrets(value, path))


def describe_exposed_secrets(text: str) -> list[str]:
    """Return a warning for each secret in stored cluster settings."""
    keys = (".".join(map(str, path)) for path in find_secrets(TomlSource.parse(text, SOURCE_NAME).table))
    return [
        f"{SOURCE_NAME}: {key} contains a secret that every user can read; set the key in the flurm.toml of each "
        f"controller, run `flurm config unset {key}`, and change the secret, because earlier revisions keep it"
        for key in keys
    ]


def describe_unmanaged(config: Config) -> str:
    """Return the error message of `flurm config` at a site that manages its own files."""
    return (
        f"this cluster is configured by {config.slurm_conf or config.source}, which `flurm config` does not manage; "
        "edit that file on every host, then run `flurm scontrol reconfigure`"
    )
