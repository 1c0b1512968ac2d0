"""The settings that a cluster without a slurm.conf stores when it is created from empty state.

They decide who runs when and where, so they are not built in: an upgraded cluster keeps its policy.
"""

from flurm.config.managed.editing import has_key, set_key

DEFAULTS = {
    "fair_sharing": "true",
    "proportional_defaults": "true",
    "room_for_cpu_jobs": "true",
    "gpu_health_check": "true",
    "avoid_occupied_gpus": "true",
    "architecture_features": "true",
    "job_retention": "7d",
    "max_array_size": "100001",
    "max_job_count": "250000",
    "max_job_share": "0.5",
    "max_retries": "20",
    "retries_keeping_priority": "2",
}
"""The settings of a new cluster, as arguments of `flurm config set`."""


def with_defaults(text: str, file_text: str = "") -> str:
    """Add to the cluster settings in `text` the defaults about which neither they nor the host's file say anything."""

    def is_set(key: str) -> bool:
        return has_key(text, key) or has_key(file_text, key)

    missing = {key: value for key, value in DEFAULTS.items() if not is_set(key)}
    if is_set("AccountingStorageType"):  # Fair sharing needs the built-in accounting.
        missing.pop("fair_sharing", None)
    for key, value in missing.items():
        text = set_key(text, key, value)
    return text
