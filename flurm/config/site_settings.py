"""Settings that exist only in slurm.conf, each set by a row in `flurm.config.slurmconf`.

`Config` inherits them and derives them from its raw slurm.conf values, so setting a raw value also sets the attribute.
Settings that also exist in flurm.toml are in records.py.
"""

import msgspec

MAX_SCRIPT_BYTES = 4 << 20
"""Batch scripts must be smaller than this, regardless of max_script_size."""


class SiteSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings from slurm.conf or [flurm.slurm] that have no key under [flurm].

    Times are in seconds unless noted, and a timeout of 0 means no limit. Option sets are lowercase.
    """

    private_data: frozenset[str] = frozenset()
    mcs_plugin: str | None = None
    mcs_parameters: str = ""
    accounting_storage_type: str | None = None
    accounting_storage_host: str = "localhost"
    accounting_storage_backup_host: str | None = None
    accounting_storage_port: int = 0
    accounting_storage_enforce: str = "none"
    accounting_store_flags: frozenset[str] = frozenset()
    accounting_storage_tres: str = "cpu,mem,energy,node,billing,fs/disk,vmem,pages"
    gres_types: str | None = None
    def_cpu_per_gpu: int = 0
    def_mem_per_gpu: int = 0
    allow_spec_resources_usage: bool = False
    job_container_type: str | None = None
    namespace_type: str | None = None
    tmp_fs: str = "/tmp"  # noqa: S108  # Slurm's default
    track_wckey: bool = False
    job_acct_gather_frequency: str = "30"
    acct_gather_node_freq: int = 0
    job_comp_type: str | None = None
    job_comp_loc: str = ""
    most_nodes: int | None = None
    """MaxNodeCount as configured. `Config.max_node_count` is the effective value."""
    state_save_location: str | None = None
    slurmd_spool_dir: str | None = None

    prolog: tuple[str, ...] = ()
    epilog: tuple[str, ...] = ()
    prolog_slurmctld: tuple[str, ...] = ()
    epilog_slurmctld: tuple[str, ...] = ()
    group_update_time: int = 600
    slurmctld_addr: str | None = None
    primary_on_prog: str | None = None
    primary_off_prog: str | None = None
    task_prolog: str | None = None
    task_epilog: str | None = None
    use_pam: bool = False
    prolog_flags: frozenset[str] = frozenset()
    prolog_timeout: int | None = None
    epilog_timeout: int | None = None
    prolog_epilog_timeout: int = 0
    """The fallback for `prolog_timeout` and `epilog_timeout` when they are None."""
    health_check_program: str | None = None
    health_check_interval: int = 0
    health_check_node_state: frozenset[str] = frozenset({"any"})
    health_check_timeout: int = 0
    unkillable_step_program: str | None = None
    unkillable_step_timeout: int = 60
    mail_prog: str | None = "/bin/mail"
    mail_domain: str | None = None
    reboot_program: str | None = None
    resume_timeout: int = 60
    task_plugin: str | None = None
    topology_plugin: str | None = None
    switch_as_node_rank: bool = False
    block_as_node_rank: bool = False
    plugin_dir: str | None = None
    plug_stack_config: str | None = None

    interactive_step_options: str = "--interactive --preserve-env --pty $SHELL"
    launch_parameters: str | None = None
    federation_parameters: str | None = None
    mpi_ports: tuple[int, int] | None = None
    cli_filter_plugins: str | None = None
    cli_filter_lua_path: str = ""
    gres_spelling: str = ""
    lua_version: str = ""
    pmix_library: str = ""
    mpi_default: str | None = None
    srun_prolog: str | None = None
    srun_epilog: str | None = None
    srun_port_range: str | None = None

    requeue_exit: tuple[int, ...] = ()
    requeue_exit_hold: tuple[int, ...] = ()

    priority_weight_age: int = 0
    priority_weight_assoc: int = 0
    priority_weight_fair_share: int = 0
    priority_weight_job_size: int = 0
    priority_weight_partition: int = 0
    priority_weight_qos: int = 0
    priority_weight_tres: str | None = None
    priority_flags: str = ""
    priority_favor_small: bool = False
    priority_usage_reset_period: str = "NONE"
    fair_share_dampening_factor: int = 1
    priority_calc_period: int | None = 5
    priority_decay_half_life: int | None = 7 * 24 * 60
    priority_max_age: int | None = 7 * 24 * 60
    resv_over_run: int = 0
    bf_window: int = 0
    """In minutes, as are the four preceding settings."""
    preempt_exempt_s: int | None = 0
    bf_job_part_count_reserve: int | None = None
    bf_max_job_part: int = 0
    bf_max_job_test: int = 0
    bf_max_job_user: int = 0
    bf_min_age_reserve: int = 0
    bf_min_prio_reserve: int = 0
    bf_interval: int = 0
    bf_max_time: int = 0
    bf_max_job_assoc: int = 0
    bf_max_job_user_part: int = 0
    bf_max_job_start: int = 0
    bf_max_job_array_resv: int = 20
    bf_one_resv_per_job: bool = False
    bf_licenses: bool = False
    bf_busy_nodes: bool = False
    bf_hetjob_prio: str = ""
    sched_max_job_start: int = 0
    assoc_limit_stop: bool = False
    preempt_reorder_count: int = 1
    preempt_send_user_signal: bool = False
    preempt_youngest_first: bool = False
    scheduler_time_slice: int = 30
    resv_prolog: str | None = None
    resv_epilog: str | None = None
    scron_enable: bool = False
    scron_explicit_scancel: bool = False

    burst_buffer_type: str | None = None
    bb_array_stage_cnt: int = 0

    resume_program: str | None = None
    resume_fail_program: str | None = None
    resume_rate: int = 300
    suspend_program: str | None = None
    suspend_rate: int = 60
    suspend_time: int | None = None
    suspend_timeout: int = 30
    cloud_dns: bool = False
    cloud_reg_addrs: bool = False
    idle_on_node_suspend: bool = False
    max_powered_nodes: int | None = None
    node_reg_mem_percent: float | None = None
    requeue_on_resume_failure: bool = False
    keep_part_info: bool = False
    keep_part_state: bool = False
    keep_power_save_settings: bool = False
    suspend_exc_nodes: tuple[str, ...] = ()
    suspend_exc_parts: tuple[str, ...] = ()
    suspend_exc_states: tuple[str, ...] = ()

    slurmctld_debug: int | None = None
    slurmd_debug: int | None = None
    slurmctld_log_file: str | None = None
    slurmd_log_file: str | None = None
    slurmctld_pid_file: str = "/run/slurmctld.pid"
    slurmd_pid_file: str = "/run/slurmd.pid"

    no_quick_restart: bool = False
    allow_user_triggers: bool = False
    allow_zero_lic: bool = False
    config_overrides: bool = False
    cred_expire: int = 120
    disable_job_shrink: bool = False
    disable_send_gids: bool = False
    disable_triggers: bool = False
    enable_configless: bool = False
    enable_ipv6: bool = False
    enable_nss_slurm: bool = False
    enable_stepmgr: bool = False
    enable_user_top: bool = False
    ignore_constraint_validation: bool = False
    test_exec: bool = False
    ignore_prefer_validation: bool = False
    extra_constraints: bool = False
    pack_serial_at_end: bool = False
    min_exempt_priority: int = 0
    node_features_plugins: str | None = None
    kill_invalid_depend: bool = False
    disable_remote_singleton: bool = False
    max_array_tasks: int = 0
    max_script_size: int = MAX_SCRIPT_BYTES
    max_submit_line_size: int = 1 << 20
    max_switch_wait: int = 300
    disable_http: bool = False
    metrics_type: str | None = None
    metrics_auth_users: str | None = None
    metrics_ignore_private_data: bool = False
    no_ctld_in_addr_any: bool = False
    no_env_cache: bool = False
    no_in_addr_any: bool = False
    nohold_on_prolog_fail: bool = False
    oom_kill_step: bool = False
    preserve_case_user: bool = False
    task_binding: str | None = None
    # TaskPluginParam=Verbose: report the CPU binding of tasks.
    tells_task_binding: bool = False
    over_memory_kill: bool = False
    enable_expedited_requeue: bool = False
    reboot_from_controller: bool = False
    reconfig_on_restart: bool = False
    requeue_delay: int | None = None
    requeue_setup_env_fail: bool = False
    rl_bucket_size: int = 30
    rl_enable: bool = False
    rl_log_freq: int = 0
    rl_refill_period: int = 1
    rl_refill_rate: int = 2
    rl_table_size: int = 8192
    shutdown_on_reboot: bool = False
    use_client_ids: bool = False
    user_resv_delete: bool = False

    def min_memory_percent(self, *, is_cloud: bool, is_lab: bool = False) -> float:
        """Return the percentage of its configured RealMemory that a node must have.

        The default is lower for cloud nodes, which have slightly less memory than their instance type advertises.
        In a lab, `flurm init` declares the memory that it detects, of which another kernel may leave less.
        """
        return self.node_reg_mem_percent or (90.0 if is_cloud else 95.0 if is_lab else 100.0)

    @property
    def prolog_limit_s(self) -> int:
        """The prolog time limit: PrologTimeout if it is set, or else PrologEpilogTimeout."""
        return self.prolog_epilog_timeout if self.prolog_timeout is None else self.prolog_timeout

    @property
    def epilog_limit_s(self) -> int:
        """The epilog time limit: EpilogTimeout if it is set, or else PrologEpilogTimeout."""
        return self.prolog_epilog_timeout if self.epilog_timeout is None else self.epilog_timeout
