"""The cluster settings that a controller of release 0.2.0 cannot read.

Such a controller would neither apply a revision that has one nor start with it, whatever the value. So these settings
wait for machine version 7. A test compares the keys with those of the real release.
"""

from __future__ import annotations

from flurm.config.managed.cache import SOURCE_NAME
from flurm.config.toml_source import TomlSource

VERSION_7_KEYS = frozenset({
    "architecture_features", "avoid_occupied_gpus", "container_cache", "container_cache_size", "container_runtime",
    "fair_sharing", "gateway_port", "gpu_health_check", "gpu_sample_interval", "idle_gpu_timeout", "job_directory",
    "job_directory_days", "job_directory_is_shared", "job_retention", "max_job_share", "max_retries", "notify_allow",
    "notify_mail_from", "notify_mail_login_file", "notify_mail_server", "oidc_allowed_groups", "oidc_groups_claim",
    "oidc_user_map", "proportional_defaults", "read_replica", "remote_access", "remote_login_days",
    "retries_keeping_priority", "sync_max_files", "sync_max_size", "sync_quota",
})  # fmt: skip


def find_version_7_settings(text: str) -> set[str]:
    """Return the keys and values in valid cluster settings that need machine version 7."""
    table = TomlSource.parse(text, SOURCE_NAME).table
    found = table.keys() & VERSION_7_KEYS
    if any(partition.get("max_cpus_per_socket") in (0, "0") for partition in table.get("partitions", ())):
        found.add("max_cpus_per_socket=0")
    if any("job.gpus_idle" in webhook.get("events", ()) for webhook in table.get("webhooks", ())):
        found.add("the webhook event job.gpus_idle")
    return found
