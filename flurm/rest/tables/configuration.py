"""JSON tables for the controller's and accounting daemon's settings, by slurm.conf and slurmdbd.conf key."""

import re
from collections.abc import Callable, Iterator
from enum import Enum
from operator import itemgetter
from typing import Any

from flurm.rest.codecs import BOOL, CSV, LIMIT16, LIMIT32, LIMIT64, TEXT, TEXTS, U32, U64, UNIX_TIME, Codec, ValueCodec
from flurm.rest.record_codec import Flag, FlagSet, ListOf, RecordCodec, Row, enum_flags
from flurm.rest.tables.enums import SELECT
from flurm.slurm.times import format_full_duration
from protocol import constants as c
from protocol import dbd_constants as dbd
from protocol import field_constants as f
from protocol.constants import INFINITE, INFINITE16, MEM_PER_CPU, NO_VAL


def _rows(codec: Codec, names: str) -> Iterator[Row]:
    """Define a JSON field with `codec` for each space-separated `Key` or `Key:attribute`.

    The attribute of the configuration record defaults to the key in snake_case.
    """
    for entry in names.split():
        key, _, field = entry.partition(":")
        yield Row(key, codec, field or re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", key).lower())


def _string_codec(write: Callable[[Any], str]) -> ValueCodec:
    """Return a codec that formats a value as a string with `write`."""
    return TEXT._replace(write=lambda value, _: write(value))


def _enum_codec(enum: type[Enum], transform: Callable[[str], str] = str.lower) -> ValueCodec:
    """Return a codec that writes a number as the transformed name of its enum member, or "" if unknown."""
    names = {member.value: transform(member.name) for member in enum if member.name != "NOT_SET"}
    return _string_codec(lambda number: names.get(number, ""))


def _empty_rows(codec: Codec, keys: str) -> Iterator[Row]:
    """Define always-empty JSON fields for settings that controllers do not send to clients."""
    return (Row(key, codec, lambda conf: 0) for key in keys.split())


def _conf_flags_row(key: str, names: str) -> Row:
    """Define a JSON field that lists the named bits of `conf_flags` in Slurm's configuration record."""
    return Row(key, FlagSet(*enum_flags(c.ConfigFlag, names)), "conf_flags")


_LEVEL = _enum_codec(c.LogLevel)
_DURATION = _string_codec(lambda seconds: "UNLIMITED" if seconds == INFINITE else format_full_duration(seconds))
_HOSTS = CSV._replace(write=lambda text, _: re.findall(r"(?:[^,\[]|\[[^\]]*\])+", text or ""))
_MEMORY = LIMIT64._replace(write=lambda mib, context: LIMIT64.write(mib & ~MEM_PER_CPU, context))
_GOVERNORS = "Conservative OnDemand Performance PowerSave SchedUtil UserSpace"
_FREQUENCIES = {int(f.CpuFrequency[name.upper()]): name for name in f"{_GOVERNORS} Low Medium Highm1 High".split()}
_RETURN_TO_SERVICE = {0: "never", 1: "non_responsive_only", 2: "all"}

_DEBUG = FlagSet(*enum_flags(c.DebugFlag, """Accrue:ACCRUE Agent:AGENT AuditRPCs:AUDIT_RPCS AuditTLS:AUDIT_TLS
    Backfill:BACKFILL BackfillMap:BACKFILL_MAP BurstBuffer:BURST_BUF Cgroup:CGROUP ConMgr:CONMGR
    CpuFrequency:CPU_FREQ CPU_Bind:CPU_BIND
    Data:DATA DBD_Agent:DBD_AGENT DB_Archive:DB_ARCHIVE DB_Assoc:DB_ASSOC DB_Event:DB_EVENT DB_Job:DB_JOB DB_QOS
    DB_Query:DB_QUERY DB_Reservation:DB_RESV DB_Resource:DB_RES DB_Step:DB_STEP DB_TRES DB_Usage:DB_USAGE
    DB_WCKey:DB_WCKEY Dependency:DEPENDENCY Energy:ENERGY Federation:FEDR Gang:GANG GLOB_SILENCE Gres:GRES Hetjob:HETJOB
    Interconnect:INTERCONNECT JobAccountGather:JAG JobComp:JOBCOMP Namespace:NAMESPACE NodeFeatures:NODE_FEATURES
    License:LICENSE Metrics:METRICS MPI Network:NET NetworkRaw:NET_RAW NO_CONF_HASH Power:POWER Priority:PRIO
    Profile:PROFILE Protocol:PROTOCOL Reservation:RESERVATION Route:ROUTE Sack:SACK Script:SCRIPT SelectType:SELECT_TYPE
    Steps:STEPS Switch:SWITCH thread:THREAD TLS TraceJobs:TRACE_JOBS Triggers:TRIGGERS"""))  # fmt: skip
_ENFORCE = FlagSet(*enum_flags(c.AccountingEnforce, """associations:ASSOCS limits:LIMITS wckeys:WCKEYS qos:QOS safe:SAFE
    nojobs:NO_JOBS nosteps:NO_STEPS"""))  # fmt: skip
_HEALTH = FlagSet(
    Flag("ANY", int(f.HealthCheckState.ANY), INFINITE16, exclusive=True),
    *enum_flags(f.HealthCheckState, "START_ONLY REBOOT_ONLY IDLE ALLOC MIXED NONDRAINED_IDLE CYCLE"),
)
_PREEMPTION = FlagSet(
    Flag("DISABLED", 0, INFINITE16), *enum_flags(c.PreemptMode, "SUSPEND REQUEUE CANCEL GANG WITHIN PRIORITY")
)
_PRIORITY = FlagSet(*enum_flags(f.PriorityFlag, """ACCRUE_ALWAYS SMALL_RELATIVE_TO_TIME:SIZE_RELATIVE CALCULATE_RUNNING
    DEPTH_OBLIVIOUS FAIR_TREE INCR_ONLY MAX_TRES MAX_TRES_GRES NO_NORMAL_ASSOC NO_NORMAL_PART NO_NORMAL_QOS
    NO_NORMAL_TRES"""))  # fmt: skip
_PRIVATE = FlagSet(*enum_flags(c.PrivateData, """accounts:ACCOUNTS events:EVENTS jobs:JOBS nodes:NODES
    partitions:PARTITIONS reservations:RESERVATIONS usage:USAGE users:USERS"""))  # fmt: skip
_PROLOG = FlagSet(*enum_flags(c.PrologFlag, """Alloc:ALLOC NoHold:NOHOLD Contain:CONTAIN Serial:SERIAL X11
    DeferBatch:DEFER_BATCH ForceRequeueOnFail:FORCE_REQUEUE_ON_FAIL RunInJob:RUN_IN_JOB"""))  # fmt: skip
_RECONFIG = FlagSet(*enum_flags(f.ReconfigFlag, """KeepPartInfo:KEEP_PART_INFO KeepPartState:KEEP_PART_STAT
    KeepPowerSaveSettings:KEEP_POWER_SAVE_SETTINGS"""))  # fmt: skip
_TASKS = FlagSet(*enum_flags(c.CpuBind, """None:NONE Threads:TO_THREADS Cores:TO_CORES Sockets:TO_SOCKETS
    autobind=threads:CPU_AUTO_BIND_TO_THREADS autobind=cores:CPU_AUTO_BIND_TO_CORES
    autobind=sockets:CPU_AUTO_BIND_TO_SOCKETS Verbose:VERBOSE SlurmdOffSpec:SLURMD_OFF_SPEC OOMKillStep:OOM_KILL_STEP
    SlurmdSpecOverride:SLURMD_SPEC_OVERRIDE"""))  # fmt: skip
_CPU_GOVERNORS = FlagSet(*enum_flags(f.CpuGovernor, " ".join(f"{name}:{name.upper()}" for name in _GOVERNORS.split())))

_HOST = RecordCodec("controller", Row("address", TEXT, itemgetter(0)), Row("machine", TEXT, itemgetter(1)))
_JOB_DEFAULT = RecordCodec(
    "job_defaults",
    Row("type", FlagSet(Flag("DefCpuPerGPU", 1, INFINITE16), Flag("DefMemPerGPU", 2, INFINITE16))),
    Row("value", U64),
)

SLURM_CONF = RecordCodec(
    "slurm_conf",
    *_rows(TEXT, """AccountingStorageBackupHost AccountingStorageExternalHost:accounting_storage_ext_host
        AccountingStorageHost AccountingStorageType AcctGatherProfileType AcctGatherInterconnectType
        AcctGatherFilesystemType AuthInfo:authinfo AuthAltParameters:authalt_params AuthType:authtype
        BurstBufferType:bb_type CertmgrParameters:certmgr_params CertmgrType ClusterName CredType DataParserParameters
        GpuFreqDef HashPlugin HealthCheckProgram HttpParserType InteractiveStepOptions:interactive_step_opts
        JobAcctGatherType JobCompHost JobCompLoc JobCompParams JobCompType JobCompUser MailDomain MailProg
        MCSPlugin:mcs_plugin MetricsType MpiDefault NamespaceType:namespace_plugin PluginDir:plugindir
        PlugStackConfig:plugstack PreemptType PrEpParameters:prep_params PriorityParameters:priority_params PriorityType
        PriorityWeightTRES ProctrackType RebootProgram ResumeFailProgram ResumeProgram ResvEpilog ResvProlog
        SlurmSchedLogFile:sched_logfile SchedulerType:schedtype SelectType SlurmUser:slurm_user_name
        SlurmdUser:slurmd_user_name SlurmctldAddr SlurmctldLogFile:slurmctld_logfile SlurmctldPidFile:slurmctld_pidfile
        SlurmctldPrimaryOffProg SlurmctldPrimaryOnProg SlurmdLogFile:slurmd_logfile SlurmdPidFile:slurmd_pidfile
        SlurmdSpoolDir:slurmd_spooldir SrunEpilog SrunProlog StateSaveLocation SuspendProgram SwitchType TaskEpilog
        TaskProlog TLSType:tls_type TmpFS TopologyPlugin UnkillableStepProgram:unkillable_program UrlParserType"""),
    *_rows(CSV, """AccountingStorageTRES AccountingStorageParameters:accounting_storage_params AcctGatherEnergyType
        AuthAltTypes:authalttypes BcastExclude BcastParameters CliFilterParameters:cli_filter_params CliFilterPlugins
        CommunicationParameters:comm_params DependencyParameters:dependency_params FederationParameters:fed_params
        GresTypes:gres_plugins JobAcctGatherFrequency:job_acct_gather_freq JobAcctGatherParams JobSubmitPlugins
        LaunchParameters:launch_params Licenses LicenseParameters:license_params MCSParameters:mcs_plugin_params
        MetricsAuthUsers MetricsParameters:metrics_params MpiParams NodeFeaturesPlugins PreemptParameters:preempt_params
        PrEpPlugins:prep_plugins PropagateResourceLimits:propagate_rlimits
        PropagateResourceLimitsExcept:propagate_rlimits_except RequeueExit RequeueExitHold
        SchedulerParameters:sched_params ScronParameters:scron_params SlurmctldHttpAuthParams
        SlurmctldParameters:slurmctld_params SlurmdHttpAuthParams SlurmdParameters:slurmd_params SuspendExcParts
        SuspendExcStates SwitchParameters:switch_param TaskPlugin TLSParameters:tls_params TopologyParam
        X11Parameters:x11_params"""),
    *_rows(U32, """AccountingStoragePort AcctGatherNodeFreq BatchStartTimeout CompleteWait EioTimeout EpilogMsgTime
        FirstJobId FairShareDampeningFactor:fs_dampening_factor GroupUpdateTime:group_time HealthCheckInterval
        HealthCheckTimeout InactiveLimit JobCompPort KillWait MaxArraySize:max_array_sz MaxBatchRequeue
        MaxDBDMsgs:max_dbd_msgs MaxJobCount:max_job_cnt MaxJobId MaxNodeCount:max_node_cnt MaxStepCount:max_step_cnt
        MaxTasksPerNode MinJobAge MessageTimeout:msg_timeout OverTimeLimit PriorityWeightAge PriorityWeightAssoc
        PriorityWeightFairshare:priority_weight_fs PriorityWeightJobSize:priority_weight_js
        PriorityWeightPartition:priority_weight_part PriorityWeightQOS ResumeRate ResumeTimeout ResvOverRun
        SlurmSchedLogLevel:sched_log_level SchedulerTimeSlice:sched_time_slice SlurmUserId SlurmdUserId SlurmctldPort
        SlurmctldPortCount SlurmctldTimeout SlurmdPort SlurmdTimeout SuspendRate SuspendTimeout TCPTimeout:tcp_timeout
        TreeWidth UnkillableStepTimeout:unkillable_timeout VSizeFactor:vsize_factor WaitTime"""),
    *_rows(BOOL, "GroupUpdateForce:group_force JobFileAppend JobRequeue KillOnBadExit PriorityFavorSmall"),
    *_rows(TEXTS, """Epilog:epilogs EpilogSlurmctld:epilogs_slurmctld Prolog:prologs
        PrologSlurmctld:prologs_slurmctld"""),
    *_rows(LIMIT16, "EpilogTimeout PrologTimeout"),
    *_rows(LIMIT32, "PreemptExemptTime SuspendTime"),
    *_rows(_MEMORY, "DefMemPerCPU MaxMemPerCPU"),
    *_rows(_DURATION, "PriorityDecayHalfLife:priority_decay_hl PriorityCalcPeriod PriorityMaxAge"),
    *_rows(_LEVEL, "SlurmctldDebug SlurmctldSyslogDebug SlurmdDebug SlurmdSyslogDebug"),
    *_empty_rows(TEXT, "CertgenType PrioritySiteFactorPlugin PrioritySiteFactorParameters"),
    *_empty_rows(CSV, "CertgenParameters"),
    *_empty_rows(U32, "GetNameInfoCacheTimeout HostUnreachRetryCount KeepaliveInterval KeepaliveProbes KeepaliveTime"),
    *_empty_rows(BOOL, "JobAcctOomKill"),
    _conf_flags_row("ConfFlags", "DisableRootJobs:DRJ AllowSpecResourcesUsage:ASRU UsePam:PAM TrackWCKey:WCKEY"),
    _conf_flags_row("CommunicationParametersFlags", "IPv4:IPV4_ENABLED IPv6:IPV6_ENABLED disable_http:DISABLE_HTTP"),
    _conf_flags_row("AccountingStoreFlags",
        "job_comment:SJC job_extra:SJX job_script:SJS job_env:SJE no_stdio:NO_STDIO"),
    _conf_flags_row("SlurmdParametersFlags", """config_overrides:OR l3cache_as_socket:L3CSOCK numa_node_as_socket:NNSOCK
        allow_ecores:ECORE shutdown_on_reboot:SHR contain_spank:CONTAIN_SPANK"""),
    Row("AccountingStorageEnforce", _ENFORCE, "accounting_storage_enforce"),
    Row("controllers", ListOf(_HOST), lambda conf: zip(conf.control_addr, conf.control_machine, strict=False)),
    Row("CpuFreqDef", _string_codec(lambda number: _FREQUENCIES.get(number, "Unknown")), "cpu_freq_def"),
    Row("CpuFreqGovernors", _CPU_GOVERNORS, "cpu_freq_govs"),
    Row("DebugFlags", _DEBUG, "debug_flags"),
    Row("EnforcePartLimits", FlagSet(*enum_flags(c.PartitionLimitEnforcement, "NO:NONE ANY ALL", INFINITE16)),
        "enforce_part_limits"),
    Row("HealthCheckNodeState", _HEALTH, "health_check_node_state"),
    Row("JobDefaults", ListOf(_JOB_DEFAULT), "job_defaults_list"),
    Row("LogTimeFormat", _enum_codec(c.LogFormat), "log_fmt"),
    Row("PreemptMode", _PREEMPTION, "preempt_mode"),
    Row("PriorityFlags", _PRIORITY, "priority_flags"),
    Row("PriorityUsageResetPeriod", _enum_codec(f.PriorityReset, str), "priority_reset_period"),
    Row("PrivateData", _PRIVATE, "private_data"),
    Row("PrologFlags", _PROLOG, "prolog_flags"),
    Row("PropagatePrioProcess", _enum_codec(f.PropagatePriority), "propagate_prio_process"),
    Row("ReconfigFlags", _RECONFIG, "reconfig_flags"),
    Row("ReturnToService", _string_codec(lambda number: _RETURN_TO_SERVICE.get(number, "")), "ret2service"),
    Row("SelectTypeParameters", SELECT, "select_type_param"),
    Row("SrunPortRange.minimum", U32, "srun_port_range"),
    Row("SrunPortRange.maximum", U32, "srun_port_range__2"),
    Row("SrunPortRange.set", BOOL, "srun_port_range"),
    Row("SuspendExcNodes", _HOSTS, "suspend_exc_nodes"),
    Row("TaskPluginParam", _TASKS, "task_plugin_param"),
)  # fmt: skip
SLURM_CONF_META = RecordCodec(
    "slurm_conf_meta",
    *_rows(UNIX_TIME, "LastUpdate BOOT_TIME"),
    *_empty_rows(LIMIT16, "ClusterId"),
    Row("HashValue", U32, "hash_val"),
    *_rows(LIMIT32, "NEXT_JOB_ID"),
    *_rows(TEXT, "SLURM_CONF SLURM_VERSION:version"),
)


def _purge_age_getter(unit: dbd.PurgeFlag) -> Callable[[int], int]:
    """Return a function that gives the count in an encoded Purge*After value of this unit, or else 0."""
    return lambda age: age & dbd.PURGE_BASE if age != NO_VAL and age & unit else 0


_PURGE_AGE = RecordCodec(
    "purge_age",
    Row("set", BOOL, lambda age: age != NO_VAL),
    *(Row(unit, U32, _purge_age_getter(dbd.PurgeFlag[unit.upper()])) for unit in ("hours", "days", "months")),
    Row("archive", BOOL, lambda age: age != NO_VAL and age & dbd.PurgeFlag.ARCHIVE),
)
_DBD_FLAGS = FlagSet(*enum_flags(dbd.DbdConfFlag, """AllowNoDefAcct:ALLOW_NO_DEF_ACCT AllResourcesAbsolute:ALL_RES_ABS
    DisableCoordDBD:DISABLE_COORD_DBD DisableArchiveCommands:DISABLE_ARCHIVE_COMMANDS"""))  # fmt: skip

SLURMDBD_CONF = RecordCodec(
    "slurmdbd_conf",
    *_rows(TEXT, """ArchiveDir ArchiveScript DbdAddr DbdBackupHost:dbd_backup DbdHost DefaultQOS LogFile PidFile
        StorageLoc StoragePassScript StorageUser"""),
    *_rows(U32, "CommitDelay DbdPort MaxPurgeLimit"),
    *_rows(_LEVEL, "DebugLevel DebugLevelSyslog:syslog_debug"),
    *_rows(_PURGE_AGE, """PurgeEventAfter:purge_event PurgeJobAfter:purge_job PurgeResvAfter:purge_resv
        PurgeStepAfter:purge_step PurgeSuspendAfter:purge_suspend PurgeTXNAfter:purge_txn PurgeUsageAfter:purge_usage
        PurgeJobScriptAfter:purge_jobscript PurgeJobEnvAfter:purge_jobenv"""),
    *_rows(BOOL, "TrackWCKey:track_wckey TrackSlurmctldDown:track_ctld"),
    Row("Flags", _DBD_FLAGS, "flags"),
    Row("MaxQueryTimeRange", _DURATION, "max_time_range"),
    Row("Parameters", CSV, "parameters"),
    Row("PersistConnFlags", FlagSet(*enum_flags(dbd.PersistFlag, "PreserveCaseUser:P_USER_CASE")),
        "persist_conn_rc_flags"),
)  # fmt: skip
