"""The immutable `Config` and the records that it contains.

Attributes are named after their flurm.toml keys, so the file, the code and error messages use the same names.
docs/reference/flurm-toml.md lists every key with its unit and default.
"""

from __future__ import annotations  # msgspec would evaluate them, and so execute modules that commands defer.

import msgspec

from flurm.config.site_settings import SiteSettings
from flurm.config.slurm_values import parse_site_settings
from flurm.config.values import WebhookConfig
from flurm.core.records import nodes as node_records
from flurm.core.records import topology as topology_records
from flurm.core.records.burst_buffer import BurstBufferSettings


class ControllerAddress(msgspec.Struct, frozen=True):
    """A controller's address and its name in slurm.conf. A `raft_port` of 0 means the cluster-wide port."""

    host: str
    port: int
    name: str = ""
    raft_port: int = 0


class NodeConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of one node. `sockets` is the total over all boards; `gres` uses Slurm's syntax."""

    name: str
    hostname: str = ""
    address: str = ""
    bcast_address: str | None = None
    port: int = 6818
    cpus: int = 1
    boards: int = 1
    sockets: int = 1
    cores_per_socket: int = 1
    threads_per_core: int = 1
    real_memory_mib: int = 1
    tmp_disk_mib: int = 0
    features: tuple[str, ...] = ()
    gres: str | None = None
    weight: int = 1
    state: str = "UNKNOWN"
    reason: str | None = None
    core_spec_count: int = 0
    cpu_spec_list: str | None = None
    mem_spec_limit_mib: int = 0
    cpu_bind: str | None = None
    tres_weights: str | None = None
    restricted_cores_per_gpu: int | None = None
    topology: str | None = None
    suspend_time: int | None = None


class PowerActionConfig(msgspec.Struct, frozen=True):
    """A PowerAction: a named reboot or power saving program with its leading arguments."""

    name: str
    argv: tuple[str, ...]
    runs_on_node: bool


class NodeSetConfig(msgspec.Struct, frozen=True):
    """A NodeSet: the listed nodes plus all nodes that have the feature.

    `partitions` lists the partitions that use the set, for display only.
    """

    nodes: str = ""
    feature: str | None = None
    partitions: tuple[str, ...] = ()


class PartitionConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of one partition, with Slurm's defaults.

    Times are in minutes unless documented otherwise. None means no limit, or for `allow_*` and `alloc_nodes` no
    restriction.

    Attributes:
        nodes: The expanded node names, in the order written.
        all_nodes: Whether every node is a member, including nodes that register later.
        dynamic_features: Nodes that register later with one of these features become members (NodeSet by feature).
    """

    name: str
    nodes: tuple[str, ...] = ()
    all_nodes: bool = False
    alloc_nodes: tuple[str, ...] | None = None
    allow_accounts: tuple[str, ...] | None = None
    allow_groups: tuple[str, ...] | None = None
    allow_qos: tuple[str, ...] | None = None
    deny_accounts: tuple[str, ...] = ()
    deny_qos: tuple[str, ...] = ()
    alternate: str | None = None
    cpu_bind: str | None = None
    default: bool = False
    default_time: int | None = None
    def_cpu_per_gpu: int | None = None
    def_mem_per_gpu: int | None = None
    def_mem_per_cpu: int | None = None
    def_mem_per_node: int | None = None
    disable_root_jobs: bool = False
    exclusive_topo: bool = False
    exclusive_user: bool = False
    dynamic_features: tuple[str, ...] = ()
    features_required: tuple[str, ...] = ()
    grace_time: int = 0
    hidden: bool = False
    lln: bool = False
    max_cpus_per_node: int | None = None
    max_cpus_per_socket: int | None = None
    max_jobs_per_user: int | None = None
    max_mem_per_cpu: int | None = None
    max_mem_per_node: int | None = None
    max_nodes: int | None = None
    max_time: int | None = None
    min_nodes: int = 0
    over_subscribe: str = "NO"
    over_time_limit: int | None = None
    power_down_on_idle: bool = False
    preempt_mode: str | None = None
    priority_job_factor: int = 1
    priority_tier: int = 1
    qos: str | None = None
    req_resv: bool = False
    resume_timeout: int | None = None
    root_only: bool = False
    select_type_parameters: str | None = None
    state: str = "UP"
    suspend_time: int | None = None
    suspend_timeout: int | None = None
    topology: str | None = None
    tres_billing_weights: str | None = None

    @property
    def max_share(self) -> int:
        """OverSubscribe in Slurm's numeric encoding.

        This is 0 for EXCLUSIVE, 1 for NO, n for YES:n and n + 0x8000 for FORCE:n, where n defaults to 4.
        """
        mode, _, count = self.over_subscribe.partition(":")
        base = {"EXCLUSIVE": 0, "NO": 1}.get(mode)
        return base if base is not None else int(count or 4) | (0x8000 if mode == "FORCE" else 0)


class SlurmdConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The local node daemon's settings from [flurm.slurmd]. None means the detected hardware value."""

    node_name: str = ""
    controllers: tuple[ControllerAddress, ...] = ()
    slurmd_port: int = 6818
    spool_dir: str = ""
    cpus: int | None = None
    boards: int | None = None
    sockets: int | None = None
    cores_per_socket: int | None = None
    threads_per_core: int | None = None
    memory: int | None = None
    tmp_disk: int | None = None
    features: tuple[str, ...] = ()
    gres: str | None = None
    partitions: tuple[str, ...] = ()
    weight: int = 1
    heartbeat_interval: int = 30000


class Config(SiteSettings, frozen=True, kw_only=True):
    """The complete, validated configuration.

    Intervals that also exist in Slurm are in seconds. Those specific to FLURM are in milliseconds.
    """

    source: str | None = None
    slurm_conf: str | None = None
    warnings: tuple[str, ...] = ()
    cluster_text: str | None = None
    """The replicated cluster settings that were merged in, or None if there are none, as under a slurm.conf."""
    is_seed: bool = False
    """Whether this controller has yet to commit `cluster_text`."""
    host_role: str | None = None

    cluster_name: str = "cluster"
    controller_name: str = ""
    slurmctld_host: str = "localhost"
    slurmctld_port: int = 6817
    slurmctld_port_count: int = 1
    """The number of consecutive client ports that start at `slurmctld_port`. Clients pick one at random."""
    slurmd_port: int = 6818
    raft_port: int = 6816
    join_port: int = 0
    """The port on which joining nodes exchange a token for the cluster key. 0 disables it."""
    gateway_port: int = 0
    """The port of the gateway's HTTPS server. With 0, it serves only this host, on a socket in `state_dir`."""
    remote_access: bool = False
    remote_login_days: int = 90
    http_host: str = ""
    http_port: int = 9090
    http_local_login: bool = True
    http_allowed_hosts: tuple[str, ...] = ()
    http_url: str = ""
    http_certificate: str = ""
    http_key: str = ""
    http_cluster_certificate: bool = False
    oidc_issuer: str = ""
    oidc_client_id: str = ""
    oidc_client_secret_file: str = ""
    oidc_user_claim: str = ""
    oidc_allowed_domains: tuple[str, ...] = ()
    oidc_user_map: dict[str, str] = {}
    oidc_allowed_groups: tuple[str, ...] = ()
    oidc_groups_claim: str = "groups"
    oidc_scopes: tuple[str, ...] = ("profile", "email")
    owner_only: bool = False
    """Whether the daemons serve only their own user, SlurmUser and root."""
    controllers: tuple[ControllerAddress, ...] = ()

    state_dir: str = ""
    log_dir: str = ""
    spool_dir: str = ""
    checkpoint_dir: str = ""
    checkpoint_interval: int = 60000
    accounting_url: str | None = None
    accounting_purge: dict[str, int] = {}
    """The retention period for each kind of record, encoded as in `flurm.config.purge_ages`."""
    accounting_archive_dir: str | None = None

    read_replica: str = "auto"
    scheduler_plugin: str = "flurm_sched_backfill"
    schedule_interval: int = 1000
    scheduler_parameters: str | None = None
    max_job_count: int = 100000
    max_job_share: float = 1.0
    max_retries: int | None = None
    retries_keeping_priority: int | None = None
    default_time_limit: int | None = None
    max_time_limit: int | None = 43200

    raft_election_timeout: tuple[int, int] = (150, 300)
    raft_heartbeat_interval: int = 50
    raft_snapshot_interval: int = 10000
    raft_clock_drift_bound: float | None = None
    raft_bootstrap: bool = True
    voter_timeout: int = 600
    raft_ca: str = ""
    raft_certificate: str = ""
    raft_key: str = ""

    heartbeat_interval: int = 30000
    heartbeat_timeout: int = 90000
    quarantine: bool = False
    quarantine_min_users: int = 2
    quarantine_max_fraction: float = 0.1
    quarantine_hold_time: int = 300
    quarantine_check_interval: int = 60
    quarantine_check_timeout: int = 30
    quarantine_check_mounts: tuple[str, ...] = ()
    quarantine_check_disks: tuple[str, ...] = ()
    quarantine_min_free_space: int = 100
    quarantine_check_gpus: bool = True
    gpu_health_check: bool = False
    gpu_sample_interval: int = 10
    avoid_occupied_gpus: bool = False
    architecture_features: bool = False
    idle_gpu_timeout: str = "0"
    node_down_threshold: int = 3
    probe_nodes_on_failure: bool = True
    fence_lease: int = 10

    auth_type: str = "munge"
    cred_type: str | None = None
    auth_alt_types: tuple[str, ...] = ()
    jwt_key: str | None = None
    jwks: str | None = None
    jwt_user_claim: str | None = None
    disable_token_creation: bool = False
    max_token_lifespan: int = 0
    """The maximum lifetime in seconds of a token that a user requests. 0 means no limit."""
    slurm_key: str | None = None
    munge_key: str | None = None
    munge_socket: str | None = None
    munge_ttl: int = 300
    log_level: str = "info"
    log_max_bytes: int = 10 << 20
    log_max_files: int = 10
    otlp_endpoint: str | None = None
    webhooks: tuple[WebhookConfig, ...] = ()
    notify_allow: tuple[str, ...] = ()
    notify_mail_server: str | None = None
    notify_mail_from: str | None = None
    notify_mail_login_file: str | None = None
    sync_max_size: int = 256
    sync_max_files: int = 100_000
    sync_quota: int = 4096
    job_directory: str = "~/flurm-jobs"
    job_directory_days: int = 0
    job_directory_is_shared: bool = False
    container_runtime: str = "auto"
    container_cache: str = ""
    container_cache_size: int = 51200

    slurm_user: str = "root"
    slurmd_user: str = "root"
    select_type: str = "select/cons_tres"
    select_type_parameters: str = "CR_Core_Memory"
    proportional_defaults: bool = False
    room_for_cpu_jobs: bool = False
    share_gpus_between_users: bool = False
    def_mem_per_cpu: int | None = None
    def_mem_per_node: int | None = None
    max_mem_per_cpu: int | None = None
    max_mem_per_node: int | None = None
    enforce_part_limits: str = "NO"
    fair_sharing: bool = False
    priority_type: str = "priority/multifactor"
    preempt_type: str | None = None
    preempt_mode: str = "OFF"
    job_requeue: bool = True
    job_file_append: bool = False
    propagate_prio_process: int = 0
    propagate_resource_limits: str = "ALL"
    propagate_resource_limits_except: str | None = None
    vsize_factor: int = 0
    kill_on_bad_exit: bool = False
    disable_root_jobs: bool = False
    kill_wait: int = 30
    complete_wait: int = 0
    inactive_limit: int = 0
    wait_time: int = 0
    over_time_limit: int | None = 0
    batch_start_timeout: int = 10
    min_job_age: int = 300
    job_retention: str | None = None
    first_job_id: int = 1
    max_job_id: int = 67043328
    max_array_size: int = 1001
    max_step_count: int = 40000
    max_tasks_per_node: int = 512
    max_batch_requeue: int = 5
    message_timeout: int = 10
    tcp_timeout: int = 2
    tree_width: int = 16
    return_to_service: int = 1
    licenses: str | None = None
    switches: tuple[node_records.Switch, ...] = ()
    topologies: tuple[topology_records.Topology, ...] = ()
    cgroup: dict[str, str] = {}
    feature_helpers: node_records.HelperSettings | None = None
    burst_buffer: BurstBufferSettings = BurstBufferSettings()
    job_submit_plugins: tuple[str, ...] = ()

    max_message_size: int = 1 << 30
    max_connections: int = 4096
    max_request_memory: int = 1 << 30
    connection_timeout: int = 60
    embedded_node: bool = False

    slurmd: SlurmdConfig = SlurmdConfig()
    nodes: tuple[NodeConfig, ...] = ()
    node_defaults: dict[str, str] = {}
    """The NodeName=DEFAULT values in effect at the end of slurm.conf, for nodes that are created or join later."""
    power_actions: dict[str, PowerActionConfig] = {}
    """The PowerAction lines by lower-case name."""
    node_sets: dict[str, NodeSetConfig] = {}
    partitions: tuple[PartitionConfig, ...] = ()
    partitions_without_default_time: tuple[str, ...] = ()
    """Without a slurm.conf, the partitions to which neither `default_time` nor `default_time_limit` applies."""
    detected_keys: tuple[str, ...] = ()
    """The keys that follow this machine's hardware: "nodes" for the last node, and "def_mem_per_cpu"."""
    partition_defaults: dict[str, str] = {}
    """The default fault tolerance options in command-line syntax, by partition."""
    slurm: dict[str, str] = {}
    """The raw values of slurm.conf and [flurm.slurm], for display and rendering. Behavior depends on the attributes."""

    def __post_init__(self) -> None:
        """Derive the `SiteSettings` attributes from the raw slurm.conf values."""
        texts = {**self.slurm, "SchedulerParameters": self.scheduler_parameters}
        for name, value in parse_site_settings(texts, SiteSettings.__struct_fields__).items():
            msgspec.structs.force_setattr(self, name, value)

    @property
    def is_managed(self) -> bool:
        """Whether `flurm config` may change the stored settings, because every host of the cluster gets them."""
        is_single_machine = self.embedded_node and len(self.nodes) == 1 and len(self.controllers) < 2
        return self.cluster_text is not None and (bool(self.host_role) or self.source is None or is_single_machine)

    @property
    def is_automatic_host(self) -> bool:
        """Whether this host of a joined cluster runs jobs, and a controller while it is needed as a voter."""
        return self.host_role == "controller" and self.embedded_node

    @property
    def has_launch_tokens(self) -> bool:
        """Whether launch credentials are auth/slurm tokens.

        `cred_type` decides if it is set. Otherwise they are tokens under auth/slurm, unless there is a slurm.conf.
        """
        if self.cred_type is not None:
            return self.cred_type == "slurm"
        return self.auth_type == "slurm" and self.slurm_conf is None

    @property
    def has_unsigned_launches(self) -> bool:
        """Whether nothing is signed: auth/none with cred/none, which a slurm.conf must set explicitly."""
        return self.auth_type == "none" and (self.cred_type == "none" or not (self.cred_type or self.slurm_conf))

    @property
    def slurmd_uses_cred_none(self) -> bool:
        """Whether slurmd's slurm.conf has CredType=cred/none. `cred_type` in flurm.toml does not imply this."""
        return self.slurm.get("CredType") == "cred/none"

    @property
    def implied_cred_type(self) -> str | None:
        """The CredType that Slurm's programs need even if none is configured, or None if the default works."""
        return "auth/slurm" if self.has_launch_tokens else "cred/none" if self.has_unsigned_launches else None

    @property
    def primary_name(self) -> str:
        """The Raft member name of the first configured controller."""
        return self._member_name_of(self.all_controllers[0])

    @property
    def max_missed_heartbeats(self) -> int:
        """The number of consecutive missed heartbeats after which a node is marked down.

        It is at least `node_down_threshold`, and large enough to span `heartbeat_timeout`.
        """
        return max(self.node_down_threshold, -(-self.heartbeat_timeout // self.heartbeat_interval))

    @property
    def scheduler_plugins(self) -> tuple[str, ...]:
        """The plugin names in `scheduler_plugin`, in the order in which they are consulted."""
        return tuple(name.strip() for name in self.scheduler_plugin.split(","))

    @property
    def max_node_count(self) -> int:
        """The maximum number of nodes, including dynamic ones (MaxNodeCount).

        The default is the number of nodes in slurm.conf, as in Slurm, or 65536 without a slurm.conf.
        """
        if self.most_nodes is not None:
            return max(self.most_nodes, len(self.nodes))
        return len(self.nodes) if self.slurm_conf is not None else 65536

    @property
    def embedded_node_name(self) -> str | None:
        """The name of the compute node that runs inside this process, or None if there is none."""
        return self.slurmd.node_name if self.embedded_node else None

    @property
    def all_controllers(self) -> tuple[ControllerAddress, ...]:
        """All controllers of the cluster, including this one. Never empty."""
        local = ControllerAddress(self.slurmctld_host, self.slurmctld_port, self.controller_name)
        return self.controllers or (local,)

    @property
    def local_controller(self) -> ControllerAddress | None:
        """This controller's entry in `controllers`, matched by address and then by name, or None if absent."""
        controllers = self.all_controllers
        by_address = (
            entry for entry in controllers if (entry.host, entry.port) == (self.slurmctld_host, self.slurmctld_port)
        )
        return next(by_address, None) or next(
            (entry for entry in controllers if entry.name == self.controller_name), None
        )

    @property
    def uses_https(self) -> bool:
        """Whether `http_port` serves HTTPS."""
        return bool(self.http_certificate) or self.http_cluster_certificate

    @property
    def member_name(self) -> str:
        """This controller's name in the Raft membership and in its certificate."""
        local = self.local_controller
        return self.controller_name if local is None else self._member_name_of(local)

    def members(self) -> dict[str, str]:
        """Return the "host:raft_port" address of each Raft member by name, including this controller.

        All controllers derive the same names: those in `controllers` if every entry has one, or else the client-facing
        "host:port" of each.
        """
        return {
            self._member_name_of(entry): f"{bracket_ipv6(entry.host)}:{entry.raft_port or self.raft_port}"
            for entry in self.all_controllers
        }

    def _member_name_of(self, entry: ControllerAddress) -> str:
        """Return a controller's Raft member name: its name if all controllers have one, or else "host:port"."""
        has_names = all(other.name for other in self.all_controllers)
        return entry.name if has_names else f"{bracket_ipv6(entry.host)}:{entry.port}"

    def node(self, name: str) -> NodeConfig | None:
        """Return the node with this name, or None if it is not configured."""
        return next((node for node in self.nodes if node.name == name), None)

    def partition(self, name: str) -> PartitionConfig | None:
        """Return the partition with this name, or None if it is not configured."""
        return next((partition for partition in self.partitions if partition.name == name), None)

    def node_spool_dir(self, node_name: str, hostname: str) -> str:
        """Return the node daemon's spool directory with %n (node) and %h (host) expanded."""
        return _expand_node_path(self.slurmd.spool_dir, node_name, hostname)

    def node_tmp_fs(self, node_name: str, hostname: str) -> str:
        """Return the TmpFS directory, which determines a node's TmpDisk, with %n and %h expanded."""
        return _expand_node_path(self.tmp_fs, node_name, hostname)


def _expand_node_path(path: str, node_name: str, hostname: str) -> str:
    """Replace %n in a path with the node name and %h with the host name."""
    return path.replace("%n", node_name).replace("%h", hostname)


def bracket_ipv6(host: str) -> str:
    """Return a host for use in "host:port", enclosing an IPv6 address in brackets."""
    return f"[{host}]" if ":" in host else host
