"""Words inside the value of a key, such as SchedulerParameters=enable_user_top,max_switch_wait=60: a row each.

They are read here and nowhere else. Slurm lets any word pass; `flurm check-config` tells those without a row. Words in
any case; a comma inside square brackets does not separate.
"""

import re
from collections.abc import Iterator

import msgspec

import flurm.config.values as v
from flurm.config.errors import nearest
from flurm.config.site_settings import MAX_SCRIPT_BYTES
from flurm.config.slurmconf.keys import State
from flurm.config.slurmconf.kinds import TEXT, Kind

__all__ = ["KEYS", "PARAMETERS", "Parameter", "settings_in", "verdict", "words_of"]


class Parameter(msgspec.Struct, frozen=True):
    """One word.

    key: what it stands in; name and kind: how it is spelt, and how what stands behind its "=" is read; sets: its
    setting, none where the key's own holds all words; otherwise: what holds where the value is bad, as Slurm lets that
    pass, and without that it is refused; state and note: what FLURM makes of it.
    """

    key: str
    name: str
    kind: Kind
    sets: str = ""
    otherwise: str = ""
    state: State = State.ACTS
    note: str = ""


def _lifespan(text: str) -> object:
    if text.isdecimal() and int(text) > 0:
        return int(text)
    raise ValueError("expected a number of seconds")


def _percent(text: str) -> object:
    if re.fullmatch(r"\d+(\.\d*)?", text) and 0 < float(text) <= 100:
        return float(text)
    raise ValueError("expected a number above 0, up to 100")


FLAG = Kind("", lambda _: True)
SECONDS = Kind("seconds", v.integer(0, 999_999_999))
COUNT = Kind("number", v.integer(0, 0xFFFFFFFF))
LIFESPAN = Kind("seconds", _lifespan)
TTL = Kind("seconds", v.integer(1, 86400))
_POSITIVE = Kind("positive integer", v.integer(1, 0xFFFFFFFF))
_LOG_INTERVAL = Kind("seconds, or -1", v.integer(-1, 999_999_999))
_PERCENT = Kind("percent", _percent)
_SCRIPT_SIZE = Kind("bytes, up to 4 MiB", v.integer(1, MAX_SCRIPT_BYTES))
_LINE_SIZE = Kind("bytes, up to 1 MiB", v.integer(1, 1 << 20))

_NETWORK = "FLURM's networking does not use this option"
_BINDS = "a daemon changes its listening addresses only when it restarts"
_IN_ORDER = "not needed: FLURM always preempts jobs in strict order"
_AS_ALLOC = "flurmd treats this flag as PrologFlags=Alloc"


def _as_word(word: str) -> Kind:
    """One of several words that exclude each other."""
    return Kind("", lambda _: word.lower())


def _all(key: str, names: str, state: State = State.ACTS, note: str = "") -> tuple[Parameter, ...]:
    """Words that the key's own setting holds, or that set nothing."""
    return tuple(Parameter(key, name, FLAG, state=state, note=note) for name in names.split())


PARAMETERS = (
    *_all("AccountingStorageEnforce", "all associations limits nojobs nosteps qos safe wckeys"),
    *_all("AccountingStorageEnforce", "none", State.ACCEPTED, "this is already the default"),
    *_all("AccountingStoreFlags", "job_comment job_env job_extra job_script"),
    Parameter("AuthAltParameters", "disable_token_creation", FLAG, "disable_token_creation"),
    Parameter("AuthAltParameters", "jwks", TEXT, "jwks"),
    Parameter("AuthAltParameters", "jwt_key", TEXT, "jwt_key"),
    Parameter("AuthAltParameters", "max_token_lifespan", LIFESPAN, "max_token_lifespan",
        "token lifetime is not limited"),
    Parameter("AuthAltParameters", "userclaimfield", TEXT, "jwt_user_claim"),
    Parameter("AuthInfo", "cred_expire", SECONDS, "cred_expire", "the default of 120 seconds is used", State.DIFFERS,
              "sets only the delay before a requeued job can restart; step credentials always expire after five "
              "minutes"),
    Parameter("AuthInfo", "socket", TEXT, "munge_socket"),
    Parameter("AuthInfo", "ttl", TTL, "munge_ttl"),
    Parameter("AuthInfo", "use_client_ids", FLAG, "use_client_ids"),
    Parameter("CommunicationParameters", "EnableIPv6", FLAG, "enable_ipv6", note=_BINDS),
    Parameter("CommunicationParameters", "NoCtldInAddrAny", FLAG, "no_ctld_in_addr_any", note=_BINDS),
    Parameter("CommunicationParameters", "NoInAddrAny", FLAG, "no_in_addr_any", note=_BINDS),
    *_all("CommunicationParameters", "NoAddrCache block_null_hash CheckGhalQuiesce DisableIPv4 "
          "getnameinfo_cache_timeout keepaliveinterval keepaliveprobes keepalivetime", State.ACCEPTED, _NETWORK),
    Parameter("DependencyParameters", "kill_invalid_depend", FLAG, "kill_invalid_depend"),
    Parameter("DependencyParameters", "disable_remote_singleton", FLAG, "disable_remote_singleton"),
    *_all("HealthCheckNodeState", "ALLOC ANY CYCLE IDLE MIXED NONDRAINED_IDLE START_ONLY"),
    Parameter("JobAcctGatherParams", "OverMemoryKill", FLAG, "over_memory_kill"),
    *_all("JobAcctGatherParams", "DisableGPUAcct NoOverMemoryKill", State.ACCEPTED,
        "not needed: this is already FLURM's default behavior"),
    *_all("JobAcctGatherParams", "NoShared UsePss no_file_cache", State.DIFFERS,
        "this option does not change how flurmd measures memory usage"),
    *_all("LaunchParameters", "use_interactive_step"),
    Parameter("LaunchParameters", "disable_send_gids", FLAG, "disable_send_gids"),
    Parameter("LaunchParameters", "test_exec", FLAG, "test_exec"),
    Parameter("LaunchParameters", "enable_nss_slurm", FLAG, "enable_nss_slurm", state=State.DIFFERS,
              note="nss_slurm lookups work with Slurm's slurmd, but not with flurmd"),
    Parameter("PreemptParameters", "reorder_count", COUNT, "preempt_reorder_count", "the default of 1 is used"),
    *(Parameter("PreemptParameters", name, FLAG, f"preempt_{name}")
      for name in ("send_user_signal", "youngest_first")),
    *_all("PreemptParameters", "strict_order", State.ACCEPTED, _IN_ORDER),
    *_all("SchedulerParameters", "preempt_strict_order", State.ACCEPTED, _IN_ORDER),
    *_all("PrivateData", "accounts events jobs nodes partitions reservations usage users"),
    *_all("PrivateData", "cloud", State.ACCEPTED, "not needed: FLURM always shows powered-down nodes"),
    *_all("PrologFlags", "Alloc Contain DeferBatch NoHold Serial X11"),
    *_all("PrologFlags", "ForceRequeueOnFail RunInJob", State.DIFFERS, _AS_ALLOC),
    *_all("ReconfigFlags", "KeepNodeStateFuture", State.ACCEPTED,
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
    *_all("SchedulerParameters", "batch_sched_delay bf_continue bf_interval bf_max_time bf_resolution "
          "bf_yield_interval bf_yield_sleep default_queue_depth defer defer_batch max_rpc_cnt max_sched_time "
          "partition_job_depth sched_interval sched_min_interval", State.ACCEPTED,
          "not needed: the scheduler evaluates the whole queue after every change, without blocking requests"),
    *_all("SchedulerParameters", "salloc_wait_nodes", State.ACCEPTED,
          "applies only to Slurm's salloc; FLURM's salloc always waits until the nodes are ready"),
    Parameter("SchedulerParameters", "enable_user_top", FLAG, "enable_user_top"),
    *_all("SchedulerParameters", "kill_invalid_depend", State.DIFFERS,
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
    Parameter("SlurmctldParameters", "allow_user_triggers", FLAG, "allow_user_triggers"),
    *(Parameter("SlurmctldParameters", name, FLAG, name)
      for name in ("cloud_dns", "cloud_reg_addrs", "disable_triggers", "idle_on_node_suspend", "user_resv_delete")),
    Parameter("SlurmctldParameters", "max_powered_nodes", COUNT, "max_powered_nodes",
        "the number of powered-up nodes is not limited"),
    Parameter("SlurmctldParameters", "node_reg_mem_percent", _PERCENT, "node_reg_mem_percent", "the default is used"),
    *_all("SlurmctldParameters", "power_save_interval power_save_min_interval", State.ACCEPTED,
          "not needed: FLURM checks the power state of nodes every second"),
    Parameter("SlurmctldParameters", "enable_configless", FLAG, "enable_configless"),
    Parameter("SlurmctldParameters", "enable_stepmgr", FLAG, "enable_stepmgr"),
    Parameter("SlurmctldParameters", "preempt_send_user_signal", FLAG, "preempt_send_user_signal"),
    Parameter("SlurmctldParameters", "reboot_from_controller", FLAG, "reboot_from_controller"),
    Parameter("SlurmctldParameters", "rl_enable", FLAG, "rl_enable"),
    *(Parameter("SlurmctldParameters", name, _POSITIVE, name, "the default is used")
      for name in ("rl_bucket_size", "rl_refill_period", "rl_refill_rate", "rl_table_size")),
    Parameter("SlurmctldParameters", "rl_log_freq", _LOG_INTERVAL, "rl_log_freq", "the default is used"),
    Parameter("SlurmdParameters", "config_overrides", FLAG, "config_overrides"),
    Parameter("SlurmdParameters", "shutdown_on_reboot", FLAG, "shutdown_on_reboot"),
    Parameter("TaskPluginParam", "OOMKillStep", FLAG, "oom_kill_step"),
    *(Parameter("TaskPluginParam", way, _as_word(way), "task_binding")
      for way in ("Cores", "None", "Sockets", "Threads")),
    Parameter("TaskPluginParam", "Verbose", FLAG, "tells_task_binding"),
    *_all("TaskPluginParam", "Autobind SlurmdOffSpec SlurmdSpecOverride", State.DIFFERS,
          "flurmd ignores this setting; it still applies on nodes that run Slurm's slurmd"),
)  # fmt: skip
KEYS = frozenset(each.key for each in PARAMETERS)
"""The keys whose words are looked at."""
_BY_NAME = {(each.key, each.name.lower()): each for each in PARAMETERS}


def words_of(key: str, text: str) -> Iterator[tuple[str, Parameter | None, str]]:
    """Each word of a key's value: as written, its row, and what stands behind "="."""
    for word in v.strings(text):
        name, _, value = word.partition("=")
        yield word, _BY_NAME.get((key, name.strip().lower())), value.strip()


def settings_in(key: str, text: str, odd: list[str]) -> dict[str, object]:
    """Setting -> value for the words in a key's value; what is bad and lets something else hold is added to odd.

    Raises ValueError for what is refused.
    """
    found: dict[str, object] = {}
    for word, row, value in words_of(key, text):
        if row is None or not row.sets:
            continue
        try:
            found[row.sets] = row.kind.parse(value)
        except ValueError as wrong:
            if not row.otherwise:
                raise ValueError(f"{word}: {wrong}") from None
            odd.append(f"{word}: {wrong}; {row.otherwise}")
    return found


_OF_SLURM_ALONE = frozenset({
    "bf_hetjob_prio", "bf_max_job_array_resv", "bf_max_job_assoc", "bf_max_job_start", "bf_max_job_user_part",
    "bf_running_job_reserve", "bf_window_linear", "bf_yield_rpc_cnt", "disable_hetjob_steps", "enable_async_reply",
    "interactive_step_set_cpu_freq", "max_job_bf", "sbatch_wait_nodes",
})  # fmt: skip
"""Words without a row that are spelt right, however near they are to one that has a row and means something else."""


def verdict(key: str, word: str, row: Parameter | None) -> tuple[State, str]:
    """What FLURM makes of a word, and why."""
    if row is not None:
        return row.state, row.note
    name, known = word.partition("=")[0], [each.name for each in PARAMETERS if each.key == key]
    hint = None if name.strip().lower() in _OF_SLURM_ALONE else nearest(name, known)
    return State.DIFFERS, "FLURM ignores this option" + (f"; did you mean {hint}?" if hint else "")
