"""The table of options within a key's value, as in SchedulerParameters=enable_user_top,max_switch_wait=60.

Only this module parses them. Slurm accepts any option, and `flurm check-config` reports those that are not in the
table. Names are case-insensitive, and commas inside square brackets do not separate options.
"""

import re
from collections.abc import Iterator

import msgspec

import flurm.config.values as v
from flurm.config.errors import closest_match
from flurm.config.site_settings import MAX_SCRIPT_BYTES
from flurm.config.slurmconf.ignored_options import DIFFERING_OPTIONS, UNNEEDED_OPTIONS
from flurm.config.slurmconf.keys import Support
from flurm.config.slurmconf.value_types import TEXT, ValueType


class Parameter(msgspec.Struct, frozen=True):
    """The definition of one option within the value of a slurm.conf key.

    Attributes:
        key: The key that contains the option.
        name: The option's name.
        kind: The type of the value after "=".
        setting: The attribute that it sets, or "" if there is none or the key's own setting holds all options.
        fallback: Describes what applies if the value is invalid, which Slurm tolerates. If "", that is an error.
        state: FLURM's support for the option.
        note: An explanation of `state`.
    """

    key: str
    name: str
    kind: ValueType
    setting: str = ""
    fallback: str = ""
    state: Support = Support.SUPPORTED
    note: str = ""


def _parse_lifespan(text: str) -> object:
    """Parse a token lifespan as a positive number of seconds. Raises ValueError otherwise."""
    if text.isdecimal() and int(text) > 0:
        return int(text)
    raise ValueError("expected a number of seconds")


def _parse_ports(text: str) -> object:
    """Parse FIRST-LAST as a half-open range of ports. Raises ValueError."""
    first, _, last = text.partition("-")
    if first.isdecimal() and last.isdecimal() and 0 < int(first) <= int(last) <= 0xFFFF:
        return int(first), int(last) + 1
    raise ValueError("expected a range of ports, such as 12000-12999")


def _parse_percent(text: str) -> object:
    """Parse a percentage above 0 and up to 100, without a % sign. Raises ValueError otherwise."""
    if re.fullmatch(r"\d+(\.\d*)?", text) and 0 < float(text) <= 100:
        return float(text)
    raise ValueError("expected a number above 0, up to 100")


def _parse_backfill_interval(text: str) -> object:
    """Parse bf_interval. Raises ValueError."""
    if text == "-1" or (text.isdecimal() and 1 <= int(text) <= 10_800):
        return int(text)
    raise ValueError("expected 1 to 10800 seconds, or -1 to disable backfill")


def _parse_hetjob_priority(text: str) -> object:
    """Parse bf_hetjob_prio. Raises ValueError."""
    if text.lower() in ("min", "avg", "max"):
        return text.lower()
    raise ValueError("expected min, avg or max")


FLAG = ValueType("", lambda _: True)
SECONDS = ValueType("seconds", v.integer(0, 999_999_999))
COUNT = ValueType("number", v.integer(0, 0xFFFFFFFF))
LIFESPAN = ValueType("seconds", _parse_lifespan)
TTL = ValueType("seconds", v.integer(1, 86400))
_POSITIVE = ValueType("positive integer", v.integer(1, 0xFFFFFFFF))
_LOG_INTERVAL = ValueType("seconds, or -1", v.integer(-1, 999_999_999))
_PERCENT = ValueType("percent", _parse_percent)
_SCRIPT_SIZE = ValueType("bytes, up to 4 MiB", v.integer(1, MAX_SCRIPT_BYTES))
_LINE_SIZE = ValueType("bytes, up to 1 MiB", v.integer(1, 1 << 20))

UNKNOWN_OPTION_NOTE = "FLURM does not know this option and ignores it"
_NETWORK_NOTE = "FLURM keeps its own settings for name lookups and idle connections"
_RESTART_NOTE = "a daemon changes its listening addresses only when it restarts"
_STRICT_ORDER_NOTE = "not needed: FLURM always preempts jobs in strict order"


def _constant_type(option: str) -> ValueType:
    """Return a value type that always gives the lowercase option name, for mutually exclusive flags."""
    return ValueType("", lambda _: option.lower())


def _flags(key: str, names: str, state: Support = Support.SUPPORTED, note: str = "") -> tuple[Parameter, ...]:
    """Define flags within the slurm.conf key `key` that set no `Config` attribute of their own.

    `names` is space-separated.
    """
    return tuple(Parameter(key, name, FLAG, state=state, note=note) for name in names.split())


PARAMETERS = (
    *_flags("AccountingStorageEnforce", "all associations limits nojobs nosteps qos safe wckeys"),
    *_flags("AccountingStorageEnforce", "none", Support.NO_EFFECT, "this is already the default"),
    *_flags("AccountingStoreFlags", "job_comment job_env job_extra job_script no_stdio"),
    Parameter("AuthAltParameters", "disable_token_creation", FLAG, "disable_token_creation"),
    Parameter("AuthAltParameters", "jwks", TEXT, "jwks"),
    Parameter("AuthAltParameters", "jwt_key", TEXT, "jwt_key"),
    Parameter("AuthAltParameters", "max_token_lifespan", LIFESPAN, "max_token_lifespan",
        "token lifetime is not limited"),
    Parameter("AuthAltParameters", "userclaimfield", TEXT, "jwt_user_claim"),
    Parameter("AuthInfo", "cred_expire", SECONDS, "cred_expire", "the default of 120 seconds is used", Support.DIFFERS,
        "sets only the delay before a requeued job can restart; step credentials always expire after five minutes"),
    Parameter("AuthInfo", "socket", TEXT, "munge_socket"),
    Parameter("AuthInfo", "ttl", TTL, "munge_ttl"),
    Parameter("AuthInfo", "use_client_ids", FLAG, "use_client_ids"),
    Parameter("CliFilterParameters", "cli_filter_lua_path", TEXT, "cli_filter_lua_path"),
    Parameter("MpiParams", "pmix_library", TEXT, "pmix_library", note="FLURM only: the path of libpmix on the nodes"),
    Parameter("MpiParams", "ports", ValueType("first-last", _parse_ports), "mpi_ports", "no ports are reserved"),
    *_flags("MpiParams", "disable_slurm_hydra_bootstrap", Support.NO_EFFECT, "FLURM sets no Hydra variables"),
    Parameter("MetricsParameters", "ignore_private_data", FLAG, "metrics_ignore_private_data"),
    Parameter("CommunicationParameters", "disable_http", FLAG, "disable_http"),
    Parameter("CommunicationParameters", "EnableIPv6", FLAG, "enable_ipv6", note=_RESTART_NOTE),
    Parameter("CommunicationParameters", "NoCtldInAddrAny", FLAG, "no_ctld_in_addr_any", note=_RESTART_NOTE),
    Parameter("CommunicationParameters", "NoInAddrAny", FLAG, "no_in_addr_any", note=_RESTART_NOTE),
    *_flags("CommunicationParameters", "NoAddrCache CheckGhalQuiesce "
        "getnameinfo_cache_timeout keepaliveinterval keepaliveprobes keepalivetime", Support.NO_EFFECT,
        _NETWORK_NOTE),
    *_flags("FederationParameters", "fed_display"),
    Parameter("DependencyParameters", "kill_invalid_depend", FLAG, "kill_invalid_depend"),
    Parameter("DependencyParameters", "disable_remote_singleton", FLAG, "disable_remote_singleton"),
    *_flags("HealthCheckNodeState", "ALLOC ANY CYCLE IDLE MIXED NONDRAINED_IDLE REBOOT_ONLY START_ONLY"),
    Parameter("JobAcctGatherParams", "OverMemoryKill", FLAG, "over_memory_kill"),
    *_flags("JobAcctGatherParams", "DisableGPUAcct NoOverMemoryKill", Support.NO_EFFECT,
        "not needed: this is already FLURM's default behavior"),
    *_flags("LaunchParameters", "srun_exclusive_allocation use_interactive_step"),
    Parameter("LaunchParameters", "disable_send_gids", FLAG, "disable_send_gids"),
    Parameter("LaunchParameters", "test_exec", FLAG, "test_exec"),
    Parameter("LaunchParameters", "enable_nss_slurm", FLAG, "enable_nss_slurm", state=Support.DIFFERS,
        note="nss_slurm lookups work with Slurm's slurmd, but not with flurmd"),
    Parameter("PreemptParameters", "min_exempt_priority", COUNT, "min_exempt_priority", "no job is exempt"),
    *(Parameter("SchedulerParameters", name, FLAG, name) for name in ("extra_constraints", "pack_serial_at_end")),
    Parameter("PreemptParameters", "reorder_count", COUNT, "preempt_reorder_count", "the default of 1 is used"),
    *(Parameter("PreemptParameters", name, FLAG, f"preempt_{name}")
      for name in ("send_user_signal", "youngest_first")),
    *_flags("PreemptParameters", "strict_order", Support.NO_EFFECT, _STRICT_ORDER_NOTE),
    *_flags("SchedulerParameters", "preempt_strict_order", Support.NO_EFFECT, _STRICT_ORDER_NOTE),
    *_flags("PriorityFlags", "ACCRUE_ALWAYS CALCULATE_RUNNING DEPTH_OBLIVIOUS INCR_ONLY MAX_TRES MAX_TRES_GRES "
        "NO_FAIR_TREE NO_NORMAL_ALL NO_NORMAL_ASSOC NO_NORMAL_PART NO_NORMAL_QOS NO_NORMAL_TRES "
        "SMALL_RELATIVE_TO_TIME"),
    *_flags("PrivateData", "accounts events jobs nodes partitions reservations usage users"),
    *_flags("PrivateData", "cloud", Support.NO_EFFECT, "not needed: FLURM always shows powered-down nodes"),
    *_flags("PrologFlags", "Alloc Contain DeferBatch ForceRequeueOnFail NoHold Serial X11"),
    *_flags("ReconfigFlags", "KeepNodeStateFuture", Support.NO_EFFECT,
        "not needed: FLURM has built-in behavior for this setting"),
    Parameter("ReconfigFlags", "KeepPartInfo", FLAG, "keep_part_info"),
    Parameter("ReconfigFlags", "KeepPartState", FLAG, "keep_part_state"),
    Parameter("ReconfigFlags", "KeepPowerSaveSettings", FLAG, "keep_power_save_settings"),
    *(Parameter("SchedulerParameters", name, FLAG, name)
      for name in ("allow_zero_lic", "assoc_limit_stop", "disable_job_shrink", "ignore_constraint_validation",
                   "ignore_prefer_validation", "preempt_youngest_first")),
    *(Parameter("SchedulerParameters", name, COUNT, name, "the default is used") for name in (
        "bb_array_stage_cnt",
        "bf_job_part_count_reserve", "bf_max_job_part", "bf_max_job_test", "bf_max_job_user", "bf_min_age_reserve",
        "bf_min_prio_reserve", "bf_window", "preempt_reorder_count", "sched_max_job_start")),
    *(Parameter("SchedulerParameters", name, kind, name, "the default is used") for name, kind in (
        ("bf_hetjob_prio", ValueType("min, avg or max", _parse_hetjob_priority)),
        ("bf_interval", ValueType("seconds, 1 to 10800, or -1", _parse_backfill_interval)),
        ("bf_max_job_array_resv", ValueType("number, up to 1000", v.integer(0, 1000))),
        ("bf_max_job_assoc", COUNT),
        ("bf_max_job_start", ValueType("number, up to 10000", v.integer(0, 10_000))),
        ("bf_max_job_user_part", COUNT),
        ("bf_max_time", ValueType("seconds, 1 to 3600", v.integer(1, 3600))))),
    *(Parameter("SchedulerParameters", name, FLAG, name)
      for name in ("bf_busy_nodes", "bf_licenses", "bf_one_resv_per_job")),
    *_flags("SchedulerParameters", "bf_allow_magnetic_slot", Support.DIFFERS,
        "this option does not change how backfill plans jobs that a magnetic reservation attracts"),
    *_flags("SchedulerParameters", "bf_topopt_enable bf_topopt_iterations", Support.DIFFERS,
        "backfill does not delay a job to reduce the fragmentation of the topology"),
    *_flags("SchedulerParameters", "salloc_wait_nodes", Support.NO_EFFECT,
        "applies only to Slurm's salloc; FLURM's salloc always waits until the nodes are ready"),
    Parameter("SchedulerParameters", "enable_user_top", FLAG, "enable_user_top"),
    *_flags("SchedulerParameters", "kill_invalid_depend", Support.DIFFERS,
        "this option is ignored here; move it to DependencyParameters"),
    Parameter("SchedulerParameters", "max_array_tasks", COUNT, "max_array_tasks", "MaxArraySize is used instead"),
    Parameter("SchedulerParameters", "max_script_size", _SCRIPT_SIZE, "max_script_size",
        "the default of 4 MiB is used"),
    Parameter("SchedulerParameters", "max_submit_line_size", _LINE_SIZE, "max_submit_line_size",
        "the default of 1 MiB is used"),
    Parameter("SchedulerParameters", "max_switch_wait", SECONDS, "max_switch_wait",
        "the default of 300 seconds is used"),
    Parameter("SchedulerParameters", "no_env_cache", FLAG, "no_env_cache"),
    Parameter("SchedulerParameters", "nohold_on_prolog_fail", FLAG, "nohold_on_prolog_fail"),
    Parameter("SchedulerParameters", "requeue_delay", SECONDS, "requeue_delay",
        "the value of cred_expire is used instead"),
    Parameter("SchedulerParameters", "requeue_on_resume_failure", FLAG, "requeue_on_resume_failure"),
    Parameter("SchedulerParameters", "requeue_setup_env_fail", FLAG, "requeue_setup_env_fail"),
    Parameter("ScronParameters", "enable", FLAG, "scron_enable"),
    Parameter("ScronParameters", "explicit_scancel", FLAG, "scron_explicit_scancel"),
    *_flags("SelectTypeParameters", "CR_Core CR_Core_Memory CR_CPU CR_CPU_Memory CR_Memory CR_Socket CR_Socket_Memory "
        "CR_CORE_DEFAULT_DIST_BLOCK CR_LLN CR_ONE_TASK_PER_CORE CR_Pack_Nodes ENFORCE_BINDING_GRES LL_SHARED_GRES "
        "MULTIPLE_SHARING_GRES_PJ CR_ENFORCE_BINDING_GRES"),
    Parameter("SlurmctldParameters", "no_quick_restart", FLAG, "no_quick_restart"),
    Parameter("SlurmctldParameters", "allow_user_triggers", FLAG, "allow_user_triggers"),
    *(Parameter("SlurmctldParameters", name, FLAG, name)
      for name in ("cloud_dns", "cloud_reg_addrs", "disable_triggers", "idle_on_node_suspend", "user_resv_delete")),
    Parameter("SlurmctldParameters", "gres_spelling",
              ValueType("colon, slash or equals", v.one_of("colon", "slash", "equals")), "gres_spelling",
              note="FLURM only: how site scripts see GRES requests"),
    Parameter("SlurmctldParameters", "lua_version", ValueType("5.1 to 5.4", v.one_of("5.1", "5.2", "5.3", "5.4")),
              "lua_version", note="FLURM only: the Lua version for all site scripts"),
    Parameter("SlurmctldParameters", "max_powered_nodes", COUNT, "max_powered_nodes",
        "the number of powered-up nodes is not limited"),
    Parameter("SlurmctldParameters", "node_reg_mem_percent", _PERCENT, "node_reg_mem_percent", "the default is used"),
    *_flags("SlurmctldParameters", "power_save_interval power_save_min_interval", Support.NO_EFFECT,
        "not needed: FLURM checks the power state of nodes every second"),
    Parameter("SlurmctldParameters", "enable_configless", FLAG, "enable_configless"),
    Parameter("SlurmctldParameters", "enable_stepmgr", FLAG, "enable_stepmgr"),
    Parameter("SlurmctldParameters", "preempt_send_user_signal", FLAG, "preempt_send_user_signal"),
    Parameter("SlurmctldParameters", "enable_expedited_requeue", FLAG, "enable_expedited_requeue"),
    Parameter("SlurmctldParameters", "reboot_from_controller", FLAG, "reboot_from_controller"),
    Parameter("SlurmctldParameters", "reconfig_on_restart", FLAG, "reconfig_on_restart"),
    Parameter("SlurmctldParameters", "rl_enable", FLAG, "rl_enable"),
    *(Parameter("SlurmctldParameters", name, _POSITIVE, name, "the default is used")
      for name in ("rl_bucket_size", "rl_refill_period", "rl_refill_rate", "rl_table_size")),
    Parameter("SlurmctldParameters", "rl_log_freq", _LOG_INTERVAL, "rl_log_freq", "the default is used"),
    Parameter("SlurmdParameters", "config_overrides", FLAG, "config_overrides"),
    Parameter("SlurmdParameters", "shutdown_on_reboot", FLAG, "shutdown_on_reboot"),
    Parameter("TopologyParam", "SwitchAsNodeRank", FLAG, "switch_as_node_rank"),
    Parameter("TopologyParam", "BlockAsNodeRank", FLAG, "block_as_node_rank"),
    Parameter("TaskPluginParam", "OOMKillStep", FLAG, "oom_kill_step"),
    *(Parameter("TaskPluginParam", binding, _constant_type(binding), "task_binding")
      for binding in ("Cores", "None", "Sockets", "Threads")),
    Parameter("TaskPluginParam", "Verbose", FLAG, "tells_task_binding"),
    *(row for key, notes in DIFFERING_OPTIONS.items() for names, note in notes.items()
      for row in _flags(key, names, Support.DIFFERS, note)),
    *(row for key, notes in UNNEEDED_OPTIONS.items() for names, note in notes.items()
      for row in _flags(key, names, Support.NO_EFFECT, f"not needed: {note}")),
)  # fmt: skip
OPTION_LIST_KEYS = frozenset(parameter.key for parameter in PARAMETERS)
"""The keys whose values are parsed as option lists."""
_BY_NAME = {(parameter.key, parameter.name.lower()): parameter for parameter in PARAMETERS}


def split_options(key: str, text: str) -> Iterator[tuple[str, Parameter | None, str]]:
    """Split the value of a slurm.conf key such as SchedulerParameters into its options.

    Yield (option as written, its definition or None, text after "=") for each.
    """
    for option in v.strings(text):
        name, _, value = option.partition("=")
        yield option, _BY_NAME.get((key, name.strip().lower())), value.strip()


def parse_option_settings(key: str, text: str, warnings: list[str]) -> dict[str, object]:
    """Return the `Config` attributes set by the options in a key such as SchedulerParameters.

    An invalid value is added to `warnings` if the option has a fallback, and raises ValueError otherwise.
    """
    values: dict[str, object] = {}
    for option, row, value in split_options(key, text):
        if row is None or not row.setting:
            continue
        try:
            values[row.setting] = row.kind.parse(value)
        except ValueError as error:
            if not row.fallback:
                raise ValueError(f"{option}: {error}") from None
            warnings.append(f"{option}: {error}; {row.fallback}")
    return values


def option_support(key: str, option: str, row: Parameter | None) -> tuple[Support, str]:
    """Return FLURM's support status for an option within a slurm.conf key, and a note that explains it.

    `row` is the option's definition, or None if FLURM does not know the option.
    """
    if row is not None:
        return row.state, row.note
    name, known = option.partition("=")[0], [entry.name for entry in PARAMETERS if entry.key == key]
    hint = closest_match(name, known)
    return Support.DIFFERS, UNKNOWN_OPTION_NOTE + (f"; did you mean {hint}?" if hint else "")
