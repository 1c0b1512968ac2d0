"""The keys of slurm.conf that FLURM does not act on, a row each: those that Slurm would act on, so that something
differs, and those that it takes because they mean nothing here."""

from flurm.config.slurmconf.keys import Key, Since, State, Told, block, was
from flurm.config.slurmconf.kinds import (
    ACCOUNTING_PLUGIN,
    DEBUG,
    ENFORCE,
    LEVEL,
    LOG_FORMAT,
    POWER_ACTION,
    TASK_OPTIONS,
    TEXT,
    TLS,
    U16,
    U32,
    WORDS,
    YES_NO,
)

ALWAYS, NEVER = Told.ALWAYS, Told.NEVER

DIFFERING = (
    *block(
        State.DIFFERS, "FLURM does not implement this feature",
        Key("BurstBufferParameters", TEXT),
        Key("CpuFreqDef", TEXT),
        Key("CpuFreqGovernors", TEXT),
        Key("GpuFreqDef", TEXT, "gpu_freq_def", was("high,memory=high")),
        Key("NodeFeaturesPlugins", TEXT, "node_features_plugins"),
        Key("PowerAction", POWER_ACTION, since="26.05"),
    ),
    *block(
        State.DIFFERS, "unlike slurmd, flurmd opens no PAM session for a job, so limits.conf does not apply",
        Key("UsePam", YES_NO, same=("0", "no", "false", "down")),
    ),
    *block(
        State.ACTS, "see docs/administration/burst-buffers.md",
        Key("BurstBufferType", TEXT, "bb_type", sets="burst_buffer_type", short="burst_buffer/"),
    ),
    *block(
        State.ACTS, "FLURM's commands support fed_display; see docs/administration/federation.md",
        Key("FederationParameters", TEXT, "fed_params", sets="federation_parameters"),
    ),
    *block(
        State.ACTS, "see docs/administration/resources.md",
        Key("JobAcctGatherParams", TEXT, "job_acct_gather_params"),
        Key("TaskPluginParam", TASK_OPTIONS, "task_plugin_param", ""),
        Key("AccountingStorageTRES", TEXT, default="cpu,mem,energy,node,billing,fs/disk,vmem,pages",
            sets="accounting_storage_tres"),
        Key("AllowSpecResourcesUsage", YES_NO, sets="allow_spec_resources_usage"),
        Key("DefCpuPerGPU", U32, sets="def_cpu_per_gpu"),
        Key("DefMemPerGPU", U32, sets="def_mem_per_gpu"),
        Key("JobContainerType", TEXT, "namespace_plugin", was("job_container/none"), sets="job_container_type",
            short="job_container/"),
        Key("GresTypes", TEXT, "gres_plugins", sets="gres_types", told=ALWAYS),
    ),
    *block(
        State.ACTS, "see docs/administration/accounting.md",
        Key("AccountingStorageBackupHost", TEXT, "accounting_storage_backup_host",
            sets="accounting_storage_backup_host"),
        Key("AccountingStorageEnforce", ENFORCE, "accounting_storage_enforce", "none",
            sets="accounting_storage_enforce"),
        Key("AccountingStorageHost", TEXT, "accounting_storage_host", "localhost", sets="accounting_storage_host"),
        Key("AccountingStoragePort", U16, "accounting_storage_port", 0, sets="accounting_storage_port", restart=True),
        Key("AccountingStorageType", ACCOUNTING_PLUGIN, "accounting_storage_type", was("accounting_storage/none"),
            sets="accounting_storage_type", restart=True, short="accounting_storage/none"),
        Key("AccountingStoreFlags", WORDS, sets="accounting_store_flags"),
        Key("TrackWCKey", YES_NO, sets="track_wckey"),
    ),
    *block(
        State.ACTS, "limits the values allowed for --acctg-freq; flurmd chooses its own sampling interval",
        Key("JobAcctGatherFrequency", TEXT, "job_acct_gather_freq", 30, sets="job_acct_gather_frequency"),
    ),
    *block(
        State.DIFFERS, "FLURM sends records to only one accounting daemon and authenticates with the cluster's key",
        Key("AccountingStorageExternalHost", TEXT, "accounting_storage_ext_host"),
        Key("AccountingStoragePass", TEXT, told=NEVER),
    ),
    *block(
        State.ACCEPTED,
        "obsolete or specific to slurmctld; FLURM queues unsent accounting records on disk without a time limit",
        Key("AccountingStorageLoc", TEXT),
        Key("AccountingStorageParameters", TEXT, "accounting_storage_params"),
        Key("AccountingStorageUser", TEXT, "accounting_storage_user", "root"),
        Key("AccountingStoreJobComment", YES_NO),
        Key("MaxDBDMsgs", U32, "max_dbd_msgs", 0),
    ),
    *block(
        State.DIFFERS, "jobs must request a remote license by its full name, NAME@SERVER",
        Key("LicenseParameters", TEXT, "license_params", since="25.05"),
    ),
    *block(
        State.DIFFERS,
        "FLURM does not load Slurm's site factor plugins; implement site_factor() in a scheduler plugin instead",
        Key("PriorityParameters", TEXT, "priority_params"),
        Key("PrioritySiteFactorParameters", TEXT),
        Key("PrioritySiteFactorPlugin", TEXT, same=("site_factor/none",), short="site_factor/none"),
    ),
    *block(
        State.DIFFERS, "FLURM runs prolog and epilog scripts as prep/script does, and loads no other PrEp plugin",
        Key("PrEpParameters", TEXT, "prep_params"),
        Key("PrEpPlugins", TEXT, "prep_plugins", "prep/script", same=("prep/script",)),
    ),
    *block(
        State.DIFFERS,
        "jobs always share nodes as under select/cons_tres; to allocate whole nodes, set OverSubscribe=EXCLUSIVE "
        "on the partition",
        Key("SelectType", TEXT, "select_type", sets="select_type", told=ALWAYS,
            same=("select/cons_tres", "select/cons_res")),
    ),
    *block(
        State.DIFFERS, "only topology/tree and topology/block affect job placement; other plugins are ignored",
        Key("TopologyPlugin", TEXT, "topology_plugin",
            Since(Since("topology/none", "23.11", "topology/default"), "25.05", "topology/flat"),
            sets="topology_plugin",
            same=("topology/none", "topology/default", "topology/flat", "topology/tree", "topology/block")),
    ),
    *block(
        State.DIFFERS, "FLURM ignores topology options; with topology/tree, placement is topology-aware for every job",
        Key("TopologyParam", TEXT, "topology_param"),
    ),
    *block(
        State.DIFFERS, "flurmd supports only namespace/tmpfs; with other plugins, jobs get no private namespaces",
        Key("NamespaceType", TEXT, sets="namespace_type", since="25.05", same=("namespace/none", "namespace/tmpfs"),
            short="namespace/"),
    ),
    *block(
        State.DIFFERS, "flurmd measures only CPU time, memory, I/O and RAPL energy, and does not write job profiles",
        Key("AcctGatherEnergyType", TEXT, "acct_gather_energy_type", was("acct_gather_energy/none"),
            same=("acct_gather_energy/none", "acct_gather_energy/rapl"), short="acct_gather_energy/none"),
        Key("AcctGatherFilesystemType", TEXT, "acct_gather_filesystem_type", was("acct_gather_filesystem/none"),
            same=("acct_gather_filesystem/none",), short="acct_gather_filesystem/none"),
        Key("AcctGatherInfinibandType", TEXT, same=("acct_gather_infiniband/none",)),
        Key("AcctGatherInterconnectType", TEXT, "acct_gather_interconnect_type", was("acct_gather_interconnect/none"),
            same=("acct_gather_interconnect/none",), short="acct_gather_interconnect/none"),
        Key("AcctGatherProfileType", TEXT, "acct_gather_profile_type", was("acct_gather_profile/none"),
            same=("acct_gather_profile/none",), short="acct_gather_profile/none"),
    ),
    *block(
        State.ACTS,
        "if not 0, the controller polls slurmd for power usage at each heartbeat; flurmd does not report node power",
        Key("AcctGatherNodeFreq", U16, "acct_gather_node_freq", 0, sets="acct_gather_node_freq"),
    ),
    *block(
        State.DIFFERS, "FLURM does not read external sensors",
        Key("ExtSensorsFreq", U16, "ext_sensors_freq", 0),
        Key("ExtSensorsType", TEXT, "ext_sensors_type", was("ext_sensors/none"), same=("ext_sensors/none",)),
    ),
    *block(
        State.DIFFERS, "FLURM's client commands ignore this setting; it still applies to Slurm's commands",
        Key("BcastParameters", TEXT, "bcast_parameters"),
        Key("CliFilterParameters", TEXT, "cli_filter_params", since="25.05"),
        Key("CliFilterPlugins", TEXT, "cli_filter_plugins", same=("cli_filter/none",), short="cli_filter/none"),
        Key("DataParserParameters", TEXT, "data_parser_parameters", since="23.11"),
        Key("SbcastParameters", TEXT),
    ),
    *block(
        State.DIFFERS,
        "flurmd always kills all processes of a step when it ends, including detached ones, as proctrack/cgroup "
        "does",
        Key("ProctrackType", TEXT, "proctrack_type", "proctrack/linuxproc", same=("proctrack/cgroup", "cgroup")),
    ),
    *block(
        State.DIFFERS,
        "FLURM serves its own metrics, with different names, on http_port; see docs/administration/monitoring.md",
        Key("MetricsAuthUsers", TEXT, "metrics_auth_users", since="25.05"),
        Key("MetricsParameters", TEXT, "metrics_params", since="25.05"),
        Key("MetricsType", TEXT, "metrics_type", since="25.05"),
    ),
    *block(
        State.DIFFERS, "FLURM does not reserve MPI ports for job steps",
        Key("MpiParams", TEXT, "mpi_params"),
    ),
    *block(
        State.DIFFERS, "FLURM has no switch plugins, so jobs get no Slingshot VNIs or NVIDIA IMEX channels",
        Key("SwitchParameters", TEXT, "switch_param"),
        Key("SwitchType", TEXT, "switch_type", was("switch/none"), same=("switch/none",), short="switch/none"),
    ),
    *block(
        State.DIFFERS, "flurmd always creates a separate Xauthority file for each task, outside the home directory",
        Key("X11Parameters", TEXT, "x11_params"),
    ),
)  # fmt: skip

TAKEN = (
    *block(
        State.ACCEPTED, "only Slurm's slurmd uses this setting; flurmd does not need it",
        Key("CoreSpecPlugin", TEXT, "core_spec_plugin", was("core_spec/none")),
        Key("EpilogMsgTime", U32, "epilog_msg_time", 2000),
        Key("GetEnvTimeout", U16, "get_env_timeout", 2),
        Key("JobAcctGatherType", TEXT, "job_acct_gather_type", was("jobacct_gather/none")),
        Key("SlurmdHttpAuthParameters", TEXT, "slurmd_http_auth_params", since="25.05"),
        Key("SlurmdSyslogDebug", LEVEL, "slurmd_syslog_debug", 10, told=NEVER),
    ),
    *block(
        State.ACCEPTED, "this setting is for client commands and does not affect the controller",
        Key("BcastExclude", TEXT, "bcast_exclude", "/lib,/usr/lib,/lib64,/usr/lib64"),
        Key("EioTimeout", U16, "eio_timeout", 60),
        Key("LaunchType", TEXT, "launch_type", "launch/slurm"),
        Key("SallocDefaultCommand", TEXT),
        Key("TreeWidth", U16, default=Since(50, "23.11", 16), sets="tree_width", told=ALWAYS),
    ),
    *block(
        State.ACCEPTED, "not needed: FLURM has built-in behavior for this setting",
        Key("GroupUpdateForce", U16, "group_force", 1),
        Key("HashPlugin", TEXT, "hash_plugin", "hash/k12", since="22.05"),
        Key("HttpParserType", TEXT, "http_parser_type", since="25.05"),
        Key("KeepAliveTime", U32),
        Key("RoutePlugin", TEXT, "route_plugin", "route/default"),
        Key("SlurmctldHttpAuthParameters", TEXT, "slurmctld_http_auth_params", since="25.05"),
        Key("SlurmctldPlugstack", TEXT, "slurmctld_plugstack", until="23.11"),
        Key("SlurmctldTimeout", U16, "slurmctld_timeout", 120),
        Key("UrlParserType", TEXT, "url_parser_type", since="25.05"),
    ),
    *block(
        State.ACCEPTED,
        "only tls/none is supported: Slurm protocol messages are authenticated but not encrypted; see "
        "docs/administration/security.md",
        Key("TLSType", TLS, "tls_type", "tls/none", since="23.11", short="tls/none"),
    ),
    *block(
        State.ACCEPTED, "applies only to TLSType=tls/s2n, which FLURM does not support",
        Key("CertgenParameters", TEXT, since="25.05"),
        Key("CertgenType", TEXT, since="25.05"),
        Key("CertmgrParameters", TEXT, "certmgr_params", since="23.11"),
        Key("CertmgrType", TEXT, "certmgr_type", since="23.11"),
        Key("TLSParameters", TEXT, "tls_params", since="23.11"),
    ),
    *block(
        State.ACCEPTED, "this setting is obsolete, and current Slurm releases also ignore it",
        Key("CryptoType", TEXT),
        Key("FastSchedule", U16),
        Key("JobCredentialPrivateKey", TEXT, "job_credential_private_key"),
        Key("JobCredentialPublicCertificate", TEXT, "job_credential_public_certificate"),
        Key("PowerParameters", TEXT, "power_parameters"),
        Key("PowerPlugin", TEXT, "power_plugin", ""),
        Key("SchedulerAuth", TEXT, until="23.11"),
    ),
    *block(
        State.ACCEPTED, "does not affect FLURM's logs; use log_dir and log_level in flurm.toml",
        Key("DebugFlags", DEBUG, "debug_flags", ""),
        Key("LogTimeFormat", LOG_FORMAT, "log_fmt", "iso8601_ms"),
        Key("SlurmctldSyslogDebug", LEVEL, "slurmctld_syslog_debug", 10, told=NEVER),
        Key("SlurmSchedLogFile", TEXT, "sched_logfile", told=NEVER),
        Key("SlurmSchedLogLevel", U16, "sched_log_level", 0, told=NEVER),
    ),
    *block(
        State.ACTS, "see docs/administration/accounting.md",
        Key("JobCompLoc", TEXT, "job_comp_loc", was("/var/log/slurm_jobcomp.log", "23.02"), sets="job_comp_loc"),
    ),
    *block(
        State.DIFFERS,
        "the filetxt, script and elasticsearch plugins are supported; kafka needs a REST proxy; mysql and lua "
        "write no job completion records",
        Key("JobCompType", TEXT, "job_comp_type", was("jobcomp/none"), sets="job_comp_type",
            same=("jobcomp/none", "jobcomp/filetxt", "jobcomp/script", "jobcomp/elasticsearch"), short="jobcomp/none"),
    ),
    *block(
        State.ACCEPTED, "applies only to JobCompType plugins that FLURM does not support",
        Key("JobCompHost", TEXT, "job_comp_host", "localhost"),
        Key("JobCompParams", TEXT, "job_comp_params"),
        Key("JobCompPass", TEXT, told=NEVER),
        Key("JobCompPassScript", TEXT, told=NEVER, since="26.05"),
        Key("JobCompPort", U32, "job_comp_port", 0),
        Key("JobCompUser", TEXT, "job_comp_user", "root"),
    ),
)  # fmt: skip
