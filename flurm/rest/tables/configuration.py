"""The configurations of the controller and of the keeper of accounts, by the keys of slurm.conf and slurmdbd.conf."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from enum import Enum
from operator import itemgetter
from typing import Any

from flurm.bridge.times import full_span
from flurm.rest.kinds import BOOL, COMMAS, LIMIT16, LIMIT32, LIMIT64, SECONDS, TEXT, TEXTS, U32, U64, Kind, Value
from flurm.rest.shapes import Many, Row, Shape, Word, Words, words
from flurm.rest.tables.words import SELECT
from protocol import constants as c
from protocol import dbd_constants as dbd
from protocol import field_constants as f
from protocol.constants import INFINITE, INFINITE16, MEM_PER_CPU, NO_VAL

__all__ = ["ABOUT_CONTROLLER", "CONTROLLER", "KEEPER"]


def _rows(kind: Kind, listed: str) -> Iterator[Row]:
    """Keys with blanks between; `Key:field` where the field is not the key in lower case with underscores."""
    for each in listed.split():
        key, _, field = each.partition(":")
        yield Row(key, kind, field or re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", key).lower())


def _text(write: Callable[[Any], str]) -> Value:
    return TEXT._replace(write=lambda value, _: write(value))


def _named(enum: type[Enum], spelt: Callable[[str], str] = str.lower) -> Value:
    names = {each.value: spelt(each.name) for each in enum if each.name != "NOT_SET"}
    return _text(lambda number: names.get(number, ""))


def _unkept(kind: Kind, keys: str) -> Iterator[Row]:
    """What no controller sends to its clients."""
    return (Row(key, kind, lambda conf: 0) for key in keys.split())


def _flags(key: str, listed: str) -> Row:
    return Row(key, Words(*words(c.ConfigFlag, listed)), "conf_flags")


_LEVEL = _named(c.LogLevel)
_SPAN = _text(lambda seconds: "UNLIMITED" if seconds == INFINITE else full_span(seconds))
_HOSTS = COMMAS._replace(write=lambda text, _: re.findall(r"(?:[^,\[]|\[[^\]]*\])+", text or ""))
_MEMORY = LIMIT64._replace(write=lambda mib, scene: LIMIT64.write(mib & ~MEM_PER_CPU, scene))
_GOVERNORS = "Conservative OnDemand Performance PowerSave SchedUtil UserSpace"
_FREQUENCIES = {int(f.CpuFrequency[name.upper()]): name for name in f"{_GOVERNORS} Low Medium Highm1 High".split()}
_RETURNS = {0: "never", 1: "non_responsive_only", 2: "all"}

_DEBUG = Words(*words(c.DebugFlag, """Accrue:ACCRUE Agent:AGENT AuditRPCs:AUDIT_RPCS AuditTLS:AUDIT_TLS
    Backfill:BACKFILL BackfillMap:BACKFILL_MAP BurstBuffer:BURST_BUF Cgroup:CGROUP ConMgr:CONMGR
    CpuFrequency:CPU_FREQ CPU_Bind:CPU_BIND
    Data:DATA DBD_Agent:DBD_AGENT DB_Archive:DB_ARCHIVE DB_Assoc:DB_ASSOC DB_Event:DB_EVENT DB_Job:DB_JOB DB_QOS
    DB_Query:DB_QUERY DB_Reservation:DB_RESV DB_Resource:DB_RES DB_Step:DB_STEP DB_TRES DB_Usage:DB_USAGE
    DB_WCKey:DB_WCKEY Dependency:DEPENDENCY Energy:ENERGY Federation:FEDR Gang:GANG GLOB_SILENCE Gres:GRES Hetjob:HETJOB
    Interconnect:INTERCONNECT JobAccountGather:JAG JobComp:JOBCOMP Namespace:NAMESPACE NodeFeatures:NODE_FEATURES
    License:LICENSE Metrics:METRICS MPI Network:NET NetworkRaw:NET_RAW NO_CONF_HASH Power:POWER Priority:PRIO
    Profile:PROFILE Protocol:PROTOCOL Reservation:RESERVATION Route:ROUTE Sack:SACK Script:SCRIPT SelectType:SELECT_TYPE
    Steps:STEPS Switch:SWITCH thread:THREAD TLS TraceJobs:TRACE_JOBS Triggers:TRIGGERS"""))  # fmt: skip
_ENFORCE = Words(*words(c.AccountingEnforce, """associations:ASSOCS limits:LIMITS wckeys:WCKEYS qos:QOS safe:SAFE
    nojobs:NO_JOBS nosteps:NO_STEPS"""))  # fmt: skip
_HEALTH = Words(
    Word("ANY", int(f.HealthCheckState.ANY), INFINITE16, alone=True),
    *words(f.HealthCheckState, "START_ONLY REBOOT_ONLY IDLE ALLOC MIXED NONDRAINED_IDLE CYCLE"),
)
_PREEMPTION = Words(
    Word("DISABLED", 0, INFINITE16), *words(c.PreemptMode, "SUSPEND REQUEUE CANCEL GANG WITHIN PRIORITY")
)
_PRIORITY = Words(*words(f.PriorityFlag, """ACCRUE_ALWAYS SMALL_RELATIVE_TO_TIME:SIZE_RELATIVE CALCULATE_RUNNING
    DEPTH_OBLIVIOUS FAIR_TREE INCR_ONLY MAX_TRES MAX_TRES_GRES NO_NORMAL_ASSOC NO_NORMAL_PART NO_NORMAL_QOS
    NO_NORMAL_TRES"""))  # fmt: skip
_PRIVATE = Words(*words(c.PrivateData, """accounts:ACCOUNTS events:EVENTS jobs:JOBS nodes:NODES partitions:PARTITIONS
    reservations:RESERVATIONS usage:USAGE users:USERS"""))  # fmt: skip
_PROLOG = Words(*words(c.PrologFlag, """Alloc:ALLOC NoHold:NOHOLD Contain:CONTAIN Serial:SERIAL X11
    DeferBatch:DEFER_BATCH ForceRequeueOnFail:FORCE_REQUEUE_ON_FAIL RunInJob:RUN_IN_JOB"""))  # fmt: skip
_RECONFIG = Words(*words(f.ReconfigFlag, """KeepPartInfo:KEEP_PART_INFO KeepPartState:KEEP_PART_STAT
    KeepPowerSaveSettings:KEEP_POWER_SAVE_SETTINGS"""))  # fmt: skip
_TASKS = Words(*words(c.CpuBind, """None:NONE Threads:TO_THREADS Cores:TO_CORES Sockets:TO_SOCKETS
    autobind=threads:CPU_AUTO_BIND_TO_THREADS autobind=cores:CPU_AUTO_BIND_TO_CORES
    autobind=sockets:CPU_AUTO_BIND_TO_SOCKETS Verbose:VERBOSE SlurmdOffSpec:SLURMD_OFF_SPEC OOMKillStep:OOM_KILL_STEP
    SlurmdSpecOverride:SLURMD_SPEC_OVERRIDE"""))  # fmt: skip
_CPU_GOVERNORS = Words(*words(f.CpuGovernor, " ".join(f"{name}:{name.upper()}" for name in _GOVERNORS.split())))

_HOST = Shape("controller", Row("address", TEXT, itemgetter(0)), Row("machine", TEXT, itemgetter(1)))
_JOB_DEFAULT = Shape(
    "job_defaults",
    Row("type", Words(Word("DefCpuPerGPU", 1, INFINITE16), Word("DefMemPerGPU", 2, INFINITE16))),
    Row("value", U64),
)

CONTROLLER = Shape(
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
    *_rows(COMMAS, """AccountingStorageTRES AccountingStorageParameters:accounting_storage_params AcctGatherEnergyType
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
    *_rows(_SPAN, "PriorityDecayHalfLife:priority_decay_hl PriorityCalcPeriod PriorityMaxAge"),
    *_rows(_LEVEL, "SlurmctldDebug SlurmctldSyslogDebug SlurmdDebug SlurmdSyslogDebug"),
    *_unkept(TEXT, "CertgenType PrioritySiteFactorPlugin PrioritySiteFactorParameters"),
    *_unkept(COMMAS, "CertgenParameters"),
    *_unkept(U32, "GetNameInfoCacheTimeout HostUnreachRetryCount KeepaliveInterval KeepaliveProbes KeepaliveTime"),
    *_unkept(BOOL, "JobAcctOomKill"),
    _flags("ConfFlags", "DisableRootJobs:DRJ AllowSpecResourcesUsage:ASRU UsePam:PAM TrackWCKey:WCKEY"),
    _flags("CommunicationParametersFlags", "IPv4:IPV4_ENABLED IPv6:IPV6_ENABLED disable_http:DISABLE_HTTP"),
    _flags("AccountingStoreFlags", "job_comment:SJC job_extra:SJX job_script:SJS job_env:SJE no_stdio:NO_STDIO"),
    _flags("SlurmdParametersFlags", """config_overrides:OR l3cache_as_socket:L3CSOCK numa_node_as_socket:NNSOCK
        allow_ecores:ECORE shutdown_on_reboot:SHR contain_spank:CONTAIN_SPANK"""),
    Row("AccountingStorageEnforce", _ENFORCE, "accounting_storage_enforce"),
    Row("controllers", Many(_HOST), lambda conf: zip(conf.control_addr, conf.control_machine, strict=False)),
    Row("CpuFreqDef", _text(lambda number: _FREQUENCIES.get(number, "Unknown")), "cpu_freq_def"),
    Row("CpuFreqGovernors", _CPU_GOVERNORS, "cpu_freq_govs"),
    Row("DebugFlags", _DEBUG, "debug_flags"),
    Row("EnforcePartLimits", Words(*words(c.PartitionLimitEnforcement, "NO:NONE ANY ALL", INFINITE16)),
        "enforce_part_limits"),
    Row("HealthCheckNodeState", _HEALTH, "health_check_node_state"),
    Row("JobDefaults", Many(_JOB_DEFAULT), "job_defaults_list"),
    Row("LogTimeFormat", _named(c.LogFormat), "log_fmt"),
    Row("PreemptMode", _PREEMPTION, "preempt_mode"),
    Row("PriorityFlags", _PRIORITY, "priority_flags"),
    Row("PriorityUsageResetPeriod", _named(f.PriorityReset, str), "priority_reset_period"),
    Row("PrivateData", _PRIVATE, "private_data"),
    Row("PrologFlags", _PROLOG, "prolog_flags"),
    Row("PropagatePrioProcess", _named(f.PropagatePriority), "propagate_prio_process"),
    Row("ReconfigFlags", _RECONFIG, "reconfig_flags"),
    Row("ReturnToService", _text(lambda number: _RETURNS.get(number, "")), "ret2service"),
    Row("SelectTypeParameters", SELECT, "select_type_param"),
    Row("SrunPortRange.minimum", U32, "srun_port_range"),
    Row("SrunPortRange.maximum", U32, "srun_port_range__2"),
    Row("SrunPortRange.set", BOOL, "srun_port_range"),
    Row("SuspendExcNodes", _HOSTS, "suspend_exc_nodes"),
    Row("TaskPluginParam", _TASKS, "task_plugin_param"),
)  # fmt: skip
ABOUT_CONTROLLER = Shape(
    "slurm_conf_meta",
    *_rows(SECONDS, "LastUpdate BOOT_TIME"),
    *_unkept(LIMIT16, "ClusterId"),
    Row("HashValue", U32, "hash_val"),
    *_rows(LIMIT32, "NEXT_JOB_ID"),
    *_rows(TEXT, "SLURM_CONF SLURM_VERSION:version"),
)


def _age_in(unit: dbd.PurgeFlag) -> Callable[[int], int]:
    return lambda age: age & dbd.PURGE_BASE if age != NO_VAL and age & unit else 0


_AGE = Shape(
    "purge_age",
    Row("set", BOOL, lambda age: age != NO_VAL),
    *(Row(unit, U32, _age_in(dbd.PurgeFlag[unit.upper()])) for unit in ("hours", "days", "months")),
    Row("archive", BOOL, lambda age: age != NO_VAL and age & dbd.PurgeFlag.ARCHIVE),
)
_KEEPER_FLAGS = Words(*words(dbd.DbdConfFlag, """AllowNoDefAcct:ALLOW_NO_DEF_ACCT AllResourcesAbsolute:ALL_RES_ABS
    DisableCoordDBD:DISABLE_COORD_DBD DisableArchiveCommands:DISABLE_ARCHIVE_COMMANDS"""))  # fmt: skip

KEEPER = Shape(
    "slurmdbd_conf",
    *_rows(TEXT, """ArchiveDir ArchiveScript DbdAddr DbdBackupHost:dbd_backup DbdHost DefaultQOS LogFile PidFile
        StorageLoc StoragePassScript StorageUser"""),
    *_rows(U32, "CommitDelay DbdPort MaxPurgeLimit"),
    *_rows(_LEVEL, "DebugLevel DebugLevelSyslog:syslog_debug"),
    *_rows(_AGE, """PurgeEventAfter:purge_event PurgeJobAfter:purge_job PurgeResvAfter:purge_resv
        PurgeStepAfter:purge_step PurgeSuspendAfter:purge_suspend PurgeTXNAfter:purge_txn PurgeUsageAfter:purge_usage
        PurgeJobScriptAfter:purge_jobscript PurgeJobEnvAfter:purge_jobenv"""),
    *_rows(BOOL, "TrackWCKey:track_wckey TrackSlurmctldDown:track_ctld"),
    Row("Flags", _KEEPER_FLAGS, "flags"),
    Row("MaxQueryTimeRange", _SPAN, "max_time_range"),
    Row("Parameters", COMMAS, "parameters"),
    Row("PersistConnFlags", Words(*words(dbd.PersistFlag, "PreserveCaseUser:P_USER_CASE")), "persist_conn_rc_flags"),
)  # fmt: skip
