"""Tables of the flurm.toml keys, with each key's parser and whether changing it needs a restart.

A key sets the attribute of the same name unless its row names another. The defaults are in records.py.
`flurm.config.slurmconf` maps slurm.conf keys to the same attributes, and their values also pass through these parsers.
"""

import re

import msgspec

import flurm.config.values as v
from flurm.config.purge_ages import parse_purge_ages

UINT16 = v.integer(0, 65535)
POSITIVE = v.integer(1)


class Key(msgspec.Struct, frozen=True):
    """The definition of a flurm.toml key.

    `attribute` is set only if it differs from `name`. `restart` marks keys that cannot change at runtime because they
    determine sockets, files or the identity of the process.
    """

    name: str
    parse: v.Parser
    attribute: str = ""
    restart: bool = False

    @property
    def target(self) -> str:
        """The name of the configuration attribute that receives this flurm.toml key's parsed value."""
        return self.attribute or self.name


def _webhooks(value: object) -> object:
    from flurm.config.webhooks import parse_webhooks  # Most commands never need this module.

    return parse_webhooks(value)


def _notify_allow(value: object) -> object:
    from flurm.config.notifications import parse_allow_list

    return parse_allow_list(value)


def _mail_server(value: object) -> object:
    from flurm.config.notifications import parse_mail_server

    return parse_mail_server(value)


def _mail_address(value: object) -> object:
    from flurm.config.notifications import parse_mail_address

    return parse_mail_address(value)


def _absolute_path(value: object) -> object:
    if not v.text(value).startswith("/"):
        raise ValueError("expected an absolute path")
    return value


def _job_directory(value: object) -> object:
    text = v.text(value)
    if not text.startswith(("/", "~/")) or "%" in text.replace("%u", "") or len(text) > 512:
        raise ValueError("expected a path that starts with / or ~/, in which %u stands for the user's name")
    return value


def _container_runtime(value: object) -> object:
    if not re.fullmatch("auto|none|(/.*/)?(podman|apptainer)", v.text(value)):
        raise ValueError("expected auto, none, podman, apptainer, or the absolute path of podman or apptainer")
    return value


def _user_map(value: object) -> object:
    if not isinstance(value, dict) or not all(key and isinstance(name, str) and name for key, name in value.items()):
        raise ValueError('expected a table of user names with quoted keys, such as {"a.smith@example.org" = "alice"}')
    if len({key.lower() for key in value}) < len(value):
        raise ValueError("expected keys that differ in more than case")
    return dict(value)


CLUSTER = (
    Key("cluster_name", v.name, restart=True),
    Key("host_role", v.one_of("controller", "node", "login"), restart=True),
    Key("controller_name", v.name, restart=True),
    Key("slurmctld_host", v.text, restart=True),
    Key("slurmctld_port", v.port, restart=True),
    Key("slurmctld_port_count", v.integer(1, 65535), restart=True),
    Key("slurmd_port", v.port, restart=True),
    Key("raft_port", v.port, restart=True),
    Key("join_port", v.integer(0, 65535), restart=True),
    Key("gateway_port", v.integer(0, 65535)),
    Key("remote_access", v.flag),
    Key("remote_login_days", v.integer(1, 3650)),
    Key("http_host", v.text, restart=True),
    Key("http_port", v.integer(0, 65535), restart=True),
    Key("http_local_login", v.flag),
    Key("http_allowed_hosts", v.host_patterns, restart=True),
    Key("http_url", v.http_url, restart=True),
    Key("http_certificate", v.text, restart=True),
    Key("http_key", v.text, restart=True),
    Key("http_cluster_certificate", v.flag, restart=True),
    Key("oidc_issuer", v.http_url, restart=True),
    Key("oidc_client_id", v.text, restart=True),
    Key("oidc_client_secret_file", v.text, restart=True),
    Key("oidc_user_claim", v.text, restart=True),
    Key("oidc_allowed_domains", v.host_patterns, restart=True),
    Key("oidc_user_map", _user_map),
    Key("oidc_allowed_groups", v.strings),
    Key("oidc_groups_claim", v.text),
    Key("oidc_scopes", v.strings, restart=True),
    Key("owner_only", v.flag, restart=True),
    Key("state_dir", v.text, restart=True),
    Key("log_dir", v.text, restart=True),
    Key("spool_dir", v.text, restart=True),
    Key("checkpoint_dir", v.text, restart=True),
    Key("checkpoint_interval", POSITIVE),
    Key("accounting_url", v.database_url, restart=True),
    Key("accounting_purge", parse_purge_ages),
    Key("accounting_archive_dir", v.text),
    Key("scheduler_plugin", v.text),
    Key("schedule_interval", POSITIVE),
    Key("scheduler_parameters", v.any_text),
    Key("max_job_count", POSITIVE),
    Key("max_job_share", v.share),
    Key("max_retries", v.integer_or_unlimited()),
    Key("retries_keeping_priority", v.integer_or_unlimited()),
    Key("default_time_limit", v.minutes),
    Key("max_time_limit", v.minutes),
    Key("raft_election_timeout", v.range_ms, restart=True),
    Key("raft_heartbeat_interval", POSITIVE, restart=True),
    Key("raft_snapshot_interval", POSITIVE),
    Key("read_replica", v.one_of("auto", "always", "never")),
    Key("raft_clock_drift_bound", v.fraction, restart=True),
    Key("raft_bootstrap", v.flag, restart=True),
    Key("voter_timeout", POSITIVE),
    Key("raft_ca", v.text, restart=True),
    Key("raft_certificate", v.text, restart=True),
    Key("raft_key", v.text, restart=True),
    Key("heartbeat_interval", POSITIVE),
    Key("heartbeat_timeout", POSITIVE),
    Key("node_down_threshold", POSITIVE),
    Key("probe_nodes_on_failure", v.flag),
    Key("quarantine", v.flag),
    Key("quarantine_min_users", v.integer(2, 8)),
    Key("quarantine_max_fraction", v.fraction),
    Key("quarantine_hold_time", v.integer(1, 86400)),
    Key("quarantine_check_interval", v.integer(1, 86400)),
    Key("quarantine_check_timeout", v.integer(1, 3600)),
    Key("quarantine_check_mounts", v.absolute_paths),
    Key("quarantine_check_disks", v.absolute_paths),
    Key("quarantine_min_free_space", v.memory_mib),
    Key("quarantine_check_gpus", v.flag),
    Key("gpu_health_check", v.flag),
    Key("gpu_sample_interval", v.integer(1, 3600)),
    Key("avoid_occupied_gpus", v.flag),
    Key("architecture_features", v.flag),
    Key("idle_gpu_timeout", v.time_span),
    Key("fence_lease", v.integer(2, 3600)),
    Key("auth_type", v.one_of("munge", "none", "slurm"), restart=True),
    Key("cred_type", v.one_of("munge", "none", "slurm"), restart=True),
    Key("auth_alt_types", v.auth_alt_types, restart=True),
    Key("jwt_key", v.text, restart=True),
    Key("jwks", v.text, restart=True),
    Key("jwt_user_claim", v.text, restart=True),
    Key("disable_token_creation", v.flag),
    Key("max_token_lifespan", v.integer()),
    Key("slurm_key", v.text, restart=True),
    Key("munge_key", v.text, restart=True),
    Key("munge_socket", v.text, restart=True),
    Key("munge_ttl", v.integer(1, 86400), restart=True),
    Key("log_level", v.one_of("debug", "info", "warning", "error", "critical")),
    Key("log_max_bytes", v.integer(0, 1 << 50), restart=True),
    Key("log_max_files", v.integer(1, 1000), restart=True),
    Key("otlp_endpoint", v.http_url, restart=True),
    Key("webhooks", _webhooks),
    Key("notify_allow", _notify_allow),
    Key("notify_mail_server", _mail_server),
    Key("notify_mail_from", _mail_address),
    Key("notify_mail_login_file", _absolute_path),
    Key("sync_max_size", v.memory_mib),
    Key("sync_max_files", v.integer(1, 250_000)),
    Key("sync_quota", v.memory_mib),
    Key("job_directory", _job_directory),
    Key("job_directory_days", v.integer(0, 36_500)),
    Key("job_directory_is_shared", v.flag),
    Key("container_runtime", _container_runtime),
    Key("container_cache", _absolute_path),
    Key("container_cache_size", v.memory_mib),
    Key("slurm_user", v.text, restart=True),
    Key("slurmd_user", v.text, restart=True),
    Key("select_type", v.one_of("select/cons_tres", "select/cons_res", "select/linear"), restart=True),
    Key("select_type_parameters", v.any_text),
    Key("proportional_defaults", v.flag),
    Key("room_for_cpu_jobs", v.flag),
    Key("share_gpus_between_users", v.flag),
    Key("def_mem_per_cpu", v.memory_or_unlimited),
    Key("def_mem_per_node", v.memory_or_unlimited),
    Key("max_mem_per_cpu", v.memory_or_unlimited),
    Key("max_mem_per_node", v.memory_or_unlimited),
    Key("enforce_part_limits", v.enforce_part_limits),
    Key("fair_sharing", v.flag),
    Key("priority_type", v.one_of("priority/multifactor", "priority/basic")),
    Key("preempt_type", v.preempt_type),
    Key("preempt_mode", v.list_of("OFF", "CANCEL", "GANG", "PRIORITY", "REQUEUE", "SUSPEND", "WITHIN")),
    Key("job_requeue", v.flag),
    Key("job_file_append", v.flag),
    Key("propagate_prio_process", v.integer(0, 2)),
    Key("propagate_resource_limits", v.list_of(*v.RLIMITS)),
    Key("propagate_resource_limits_except", v.list_of(*v.RLIMITS)),
    Key("vsize_factor", v.integer(0, 65533)),
    Key("kill_on_bad_exit", v.flag),
    Key("disable_root_jobs", v.flag),
    Key("kill_wait", UINT16),
    Key("complete_wait", UINT16),
    Key("inactive_limit", UINT16),
    Key("wait_time", UINT16),
    Key("over_time_limit", v.minutes),
    Key("batch_start_timeout", UINT16),
    Key("min_job_age", v.integer()),
    Key("job_retention", v.retention),
    Key("first_job_id", POSITIVE),
    Key("max_job_id", v.integer(1, 0x03FFFFFF)),
    Key("max_array_size", v.integer(0, 4000001)),
    Key("max_step_count", POSITIVE),
    Key("max_tasks_per_node", v.integer(1, 65533)),
    Key("max_batch_requeue", v.integer()),
    Key("message_timeout", v.integer(1, 65534)),
    Key("tcp_timeout", UINT16),
    Key("tree_width", v.integer(1, 65533)),
    Key("return_to_service", v.integer(0, 2)),
    Key("licenses", v.licenses),
    Key("job_submit_plugins", v.job_submit_plugins),
    Key("max_message_size", v.integer(1024, 1 << 30), restart=True),
    Key("max_connections", POSITIVE, restart=True),
    Key("max_request_memory", v.integer(65536), restart=True),
    Key("connection_timeout", POSITIVE, restart=True),
    Key("embedded_node", v.flag, restart=True),
)

SLURMD = (
    Key("node_name", v.name),
    Key("slurmd_port", v.port),
    Key("spool_dir", v.text),
    Key("cpus", v.integer(1, 65533)),
    Key("boards", v.integer(1, 65533)),
    Key("sockets", v.integer(1, 65533)),
    Key("cores_per_socket", v.integer(1, 65533)),
    Key("threads_per_core", v.integer(1, 65533)),
    Key("memory", v.memory_mib),
    Key("tmp_disk", v.memory_mib),
    Key("features", v.strings),
    Key("gres", v.gres),
    Key("partitions", v.strings),
    Key("weight", v.integer()),
    Key("heartbeat_interval", POSITIVE),
)

NODE = (
    Key("hostname", v.text),
    Key("address", v.text),
    Key("bcast_address", v.text),
    Key("port", v.port),
    Key("cpus", v.integer(1, 65533)),
    Key("boards", v.integer(1, 65533)),
    Key("sockets", v.integer(1, 65533)),
    Key("sockets_per_board", v.integer(1, 65533)),
    Key("cores_per_socket", v.integer(1, 65533)),
    Key("threads_per_core", v.integer(1, 65533)),
    Key("memory", v.memory_mib, attribute="real_memory_mib"),
    Key("tmp_disk", v.memory_mib, attribute="tmp_disk_mib"),
    Key("features", v.strings),
    Key("gres", v.gres),
    Key("weight", v.integer()),
    Key("state", v.one_of("UNKNOWN", "CLOUD", "DOWN", "DRAIN", "EXTERNAL", "FAIL", "FAILING", "FUTURE", "IDLE")),
    Key("reason", v.text),
    Key("core_spec_count", UINT16),
    Key("cpu_spec_list", v.text),
    Key("mem_spec_limit", v.memory_mib, attribute="mem_spec_limit_mib"),
    Key("cpu_bind", v.text),
    Key("tres_weights", v.text),
    Key("restricted_cores_per_gpu", UINT16),
    Key("suspend_time", v.seconds_or_never),
    Key("topology", v.text),
)

PARTITION = (
    Key("alloc_nodes", v.names_or_all),
    Key("allow_accounts", v.names_or_all),
    Key("allow_groups", v.names_or_all),
    Key("allow_qos", v.names_or_all),
    Key("deny_accounts", v.strings),
    Key("deny_qos", v.strings),
    Key("alternate", v.text),
    Key("cpu_bind", v.text),
    Key("default", v.flag),
    Key("default_time", v.minutes),
    Key("def_cpu_per_gpu", v.integer()),
    Key("def_mem_per_gpu", v.memory_or_unlimited),
    Key("def_mem_per_cpu", v.memory_or_unlimited),
    Key("def_mem_per_node", v.memory_or_unlimited),
    Key("disable_root_jobs", v.flag),
    Key("exclusive_topo", v.flag),
    Key("exclusive_user", v.flag),
    Key("features_required", v.strings),
    Key("grace_time", v.integer()),
    Key("hidden", v.flag),
    Key("lln", v.flag),
    Key("max_cpus_per_node", v.integer_or_unlimited()),
    Key("max_cpus_per_socket", v.integer_or_unlimited()),
    Key("max_jobs_per_user", v.integer_or_unlimited()),
    Key("max_mem_per_cpu", v.memory_or_unlimited),
    Key("max_mem_per_node", v.memory_or_unlimited),
    Key("max_nodes_per_job", v.integer_or_unlimited(), attribute="max_nodes"),
    Key("max_nodes", v.integer_or_unlimited()),
    Key("max_time", v.minutes),
    Key("min_nodes", v.integer()),
    Key("over_subscribe", v.over_subscribe),
    Key("over_time_limit", v.over_time_limit),
    Key("power_down_on_idle", v.flag),
    Key("preempt_mode", v.list_of("OFF", "CANCEL", "GANG", "PRIORITY", "REQUEUE", "SUSPEND", "WITHIN")),
    Key("priority_job_factor", UINT16),
    Key("priority_tier", UINT16),
    Key("qos", v.text),
    Key("req_resv", v.flag),
    Key("resume_timeout", v.seconds),
    Key("root_only", v.flag),
    Key("select_type_parameters", v.text),
    Key("state", v.one_of("UP", "DOWN", "DRAIN", "INACTIVE")),
    Key("suspend_time", v.seconds_or_never),
    Key("suspend_timeout", v.seconds),
    Key("topology", v.text),
    Key("tres_billing_weights", v.weights),
)

CLUSTER_TABLES = {
    "controllers": True,
    "slurm_conf": False,
    "slurmd": True,
    "nodes": False,
    "partitions": False,
    "partition_defaults": False,
    "slurm": False,
    "cgroup": False,
    "topology_yaml": False,
}
"""The keys that load.py parses itself, mostly tables and lists, and whether changing each needs a restart."""

RESTART_KEYS = frozenset(
    (*(key.target for key in CLUSTER if key.restart), *(name for name, restart in CLUSTER_TABLES.items() if restart))
)
