"""The settings that are written into the configuration of a new cluster.

A cluster is new if `flurm init`, or `flurm start` without a configuration file, creates it from empty state. The
built-in defaults do not change, so every other cluster keeps its behavior until its administrator adopts these.
"""

from __future__ import annotations

from collections.abc import Iterable

from flurm.config.managed.editing import has_key, set_key

DEFAULTS = {
    "fair_sharing": "true",
    "proportional_defaults": "true",
    "gpu_health_check": "true",
    "avoid_occupied_gpus": "true",
    "architecture_features": "true",
    "job_retention": "7d",
    "max_job_share": "0.5",
    "max_retries": "20",
    "retries_keeping_priority": "2",
    "PropagateResourceLimitsExcept": "MEMLOCK",  # NCCL needs more locked memory than a login has.
}
"""The settings of every new cluster, as arguments of `flurm config set`."""
JOINED_DEFAULTS = DEFAULTS | {"default_time_limit": "UNLIMITED", "SrunPortRange": "60001-63000"}
"""The settings of a new cluster that other hosts can join."""
_ALTERNATIVES = {"PropagateResourceLimitsExcept": "PropagateResourceLimits", "fair_sharing": "AccountingStorageType"}
"""Keys that a default would override or conflict with if they were set."""


def missing_defaults(texts: Iterable[str], *, is_joined: bool) -> dict[str, str]:
    """Return the settings of a new cluster about which none of these flurm.toml texts says anything."""
    missing = JOINED_DEFAULTS if is_joined else DEFAULTS
    for text in texts:
        missing = {
            key: value
            for key, value in missing.items()
            if not (has_key(text, key) or has_key(text, _ALTERNATIVES.get(key, key)))
        }
    return missing


def with_defaults(text: str, *, is_joined: bool) -> str:
    """Add the settings of a new cluster to the text of a configuration. Keys that it already has stay as they are."""
    for key, value in missing_defaults([text], is_joined=is_joined).items():
        text = set_key(text, key, value)
    return text
