"""The second half of the table of cluster-wide slurm.conf keys; see cluster_keys.py.

Most of these keys either behave differently than in Slurm, or are accepted without effect because FLURM does not need
them. Each group states its own status.
"""

from flurm.config.slurmconf.ignored_options import C_PLUGINS_NOTE
from flurm.config.slurmconf.keys import ExportPolicy, Key, Since, Support, key_group, old_default
from flurm.config.slurmconf.value_types import (
    ACCOUNTING_PLUGIN,
    DEBUG,
    ENFORCE,
    LEVEL,
    LOG_FORMAT,
    OPTIONS,
    TASK_OPTIONS,
    TEXT,
    TLS,
    U16,
    U32,
    YES_NO,
)

ALWAYS, NEVER = ExportPolicy.ALWAYS, ExportPolicy.NEVER

OTHER_KEYS = (
    *key_group(
        Support.DIFFERS, "flurmd never sets CPU or GPU frequencies, so jobs run with the node's current settings",
        Key("CpuFreqDef", TEXT),
        Key("CpuFreqGovernors", TEXT),
        Key("GpuFreqDef", TEXT, "gpu_freq_def", old_default("high,memory=high")),
    ),
    *key_group(
        Support.SUPPORTED, "applies to compute nodes; see docs/administration/compute-nodes.md",
        Key("UsePam", YES_NO, setting="use_pam"),
    ),
    *key_group(
        Support.SUPPORTED, "see docs/administration/power-saving.md",
        Key("NodeFeaturesPlugins", TEXT, "node_features_plugins", setting="node_features_plugins"),
    ),
    *key_group(
        Support.SUPPORTED, "see docs/administration/burst-buffers.md",
        Key("BurstBufferType", TEXT, "bb_type", setting="burst_buffer_type", prefix="burst_buffer/"),
    ),
    *key_group(
        Support.SUPPORTED, "FLURM's commands support fed_display; see docs/administration/multi-cluster.md",
        Key("FederationParameters", TEXT, "fed_params", setting="federation_parameters"),
    ),
    *key_group(
        Support.SUPPORTED, "see docs/administration/resources.md",
        Key("JobAcctGatherParams", TEXT, "job_acct_gather_params"),
        Key("TaskPluginParam", TASK_OPTIONS, "task_plugin_param", ""),
        Key("AccountingStorageTRES", TEXT, default="cpu,mem,energy,node,billing,fs/disk,vmem,pages",
            setting="accounting_storage_tres"),
        Key("AllowSpecResourcesUsage", YES_NO, setting="allow_spec_resources_usage"),
        Key("DefCpuPerGPU", U32, setting="def_cpu_per_gpu"),
        Key("DefMemPerGPU", U32, setting="def_mem_per_gpu"),
        Key("JobContainerType", TEXT, "namespace_plugin", old_default("job_container/none"),
            setting="job_container_type", prefix="job_container/"),
        Key("GresTypes", TEXT, "gres_plugins", setting="gres_types", export=ALWAYS),
    ),
    *key_group(
        Support.SUPPORTED, "see docs/administration/accounting.md",
        Key("AccountingStorageBackupHost", TEXT, "accounting_storage_backup_host",
            setting="accounting_storage_backup_host"),
        Key("AccountingStorageEnforce", ENFORCE, "accounting_storage_enforce", "none",
            setting="accounting_storage_enforce"),
        Key("AccountingStorageHost", TEXT, "accounting_storage_host", "localhost", setting="accounting_storage_host"),
        Key("AccountingStoragePort", U16, "accounting_storage_port", 0, setting="accounting_storage_port",
            restart=True),
        Key("AccountingStorageType", ACCOUNTING_PLUGIN, "accounting_storage_type",
            old_default("accounting_storage/none"),
            setting="accounting_storage_type", restart=True, prefix="accounting_storage/none"),
        Key("AccountingStoreFlags", OPTIONS, setting="accounting_store_flags"),
        Key("TrackWCKey", YES_NO, setting="track_wckey"),
    ),
    *key_group(
        Support.SUPPORTED, "limits the values allowed for --acctg-freq; flurmd chooses its own sampling interval",
        Key("JobAcctGatherFrequency", TEXT, "job_acct_gather_freq", 30, setting="job_acct_gather_frequency"),
    ),
    *key_group(
        Support.DIFFERS, "FLURM sends records to only one accounting daemon and authenticates with the cluster's key",
        Key("AccountingStorageExternalHost", TEXT, "accounting_storage_ext_host"),
        Key("AccountingStoragePass", TEXT, export=NEVER),
    ),
    *key_group(
        Support.NO_EFFECT,
        "obsolete or specific to slurmctld; FLURM queues unsent accounting records on disk without a time limit",
        Key("AccountingStorageLoc", TEXT),
        Key("AccountingStorageUser", TEXT, "accounting_storage_user", "root"),
        Key("AccountingStoreJobComment", YES_NO),
        Key("MaxDBDMsgs", U32, "max_dbd_msgs", 0),
    ),
    *key_group(
        Support.DIFFERS, "jobs must request a remote license by its full name, NAME@SERVER",
        Key("LicenseParameters", TEXT, "license_params", since="25.05"),
    ),
    *key_group(
        Support.DIFFERS,
        f"{C_PLUGINS_NOTE}, so no site factor is computed; implement site_factor() in a scheduler plugin instead",
        Key("PriorityParameters", TEXT, "priority_params"),
        Key("PrioritySiteFactorParameters", TEXT),
        Key("PrioritySiteFactorPlugin", TEXT, compatible=("site_factor/none",), prefix="site_factor/none"),
    ),
    *key_group(
        Support.DIFFERS, f"FLURM runs prolog and epilog scripts only, as prep/script does; {C_PLUGINS_NOTE}",
        Key("PrEpParameters", TEXT, "prep_params"),
        Key("PrEpPlugins", TEXT, "prep_plugins", "prep/script", compatible=("prep/script",)),
    ),
    *key_group(
        Support.DIFFERS,
        "jobs always share nodes as under select/cons_tres; to allocate whole nodes, set OverSubscribe=EXCLUSIVE "
        "on the partition",
        Key("SelectType", TEXT, "select_type", setting="select_type", export=ALWAYS,
            compatible=("select/cons_tres", "select/cons_res")),
    ),
    *key_group(
        Support.DIFFERS,
        "ring and torus topologies are not supported; any plugin but tree and block places jobs as on a flat network",
        Key("TopologyPlugin", TEXT, "topology_plugin",
            Since(Since("topology/none", "23.11", "topology/default"), "25.05", "topology/flat"),
            setting="topology_plugin",
            compatible=("topology/none", "topology/default", "topology/flat", "topology/tree", "topology/block")),
    ),
    *key_group(
        Support.SUPPORTED, "see docs/user-guide/network-placement.md",
        Key("TopologyParam", TEXT, "topology_param"),
    ),
    *key_group(
        Support.DIFFERS, "flurmd supports only namespace/tmpfs; with other plugins, jobs get no private namespaces",
        Key("NamespaceType", TEXT, setting="namespace_type", since="25.05",
            compatible=("namespace/none", "namespace/tmpfs"), prefix="namespace/"),
    ),
    *key_group(
        Support.DIFFERS, "flurmd measures only CPU time, memory, I/O and RAPL energy, and does not write job profiles",
        Key("AcctGatherEnergyType", TEXT, "acct_gather_energy_type", old_default("acct_gather_energy/none"),
            compatible=("acct_gather_energy/none", "acct_gather_energy/rapl"), prefix="acct_gather_energy/none"),
        Key("AcctGatherFilesystemType", TEXT, "acct_gather_filesystem_type", old_default("acct_gather_filesystem/none"),
            compatible=("acct_gather_filesystem/none",), prefix="acct_gather_filesystem/none"),
        Key("AcctGatherInfinibandType", TEXT, compatible=("acct_gather_infiniband/none",)),
        Key("AcctGatherInterconnectType", TEXT, "acct_gather_interconnect_type",
            old_default("acct_gather_interconnect/none"),
            compatible=("acct_gather_interconnect/none",), prefix="acct_gather_interconnect/none"),
        Key("AcctGatherProfileType", TEXT, "acct_gather_profile_type", old_default("acct_gather_profile/none"),
            compatible=("acct_gather_profile/none",), prefix="acct_gather_profile/none"),
    ),
    *key_group(
        Support.SUPPORTED,
        "if not 0, the controller polls slurmd for power usage at each heartbeat; flurmd does not report node power",
        Key("AcctGatherNodeFreq", U16, "acct_gather_node_freq", 0, setting="acct_gather_node_freq"),
    ),
    *key_group(
        Support.DIFFERS, "FLURM does not read external sensors",
        Key("ExtSensorsFreq", U16, "ext_sensors_freq", 0),
        Key("ExtSensorsType", TEXT, "ext_sensors_type", old_default("ext_sensors/none"),
            compatible=("ext_sensors/none",)),
    ),
    *key_group(
        Support.DIFFERS, "this setting changes the --json and --yaml output of Slurm's commands, but not of FLURM's",
        Key("DataParserParameters", TEXT, "data_parser_parameters", since="23.11"),
    ),
    *key_group(
        Support.DIFFERS, "FLURM's client commands run only the lua plugin; the others still apply to Slurm's commands",
        Key("CliFilterPlugins", TEXT, "cli_filter_plugins", setting="cli_filter_plugins",
            compatible=("cli_filter/none", "cli_filter/lua", "lua"), prefix="cli_filter/none"),
    ),
    *key_group(
        Support.SUPPORTED, "",
        Key("CliFilterParameters", TEXT, "cli_filter_params", since="25.05"),
    ),
    *key_group(
        Support.DIFFERS,
        "flurmd always kills all processes of a step when it ends, including detached ones, as proctrack/cgroup does; "
        "programs that read this key expect otherwise, so set it to proctrack/cgroup",
        Key("ProctrackType", TEXT, "proctrack_type", "proctrack/cgroup", compatible=("proctrack/cgroup", "cgroup")),
    ),
    *key_group(
        Support.SUPPORTED, "",
        Key("MetricsAuthUsers", TEXT, "metrics_auth_users", setting="metrics_auth_users", since="25.05"),
        Key("MetricsParameters", TEXT, "metrics_params", since="25.05"),
        Key("MetricsType", TEXT, "metrics_type", setting="metrics_type", since="25.05"),
    ),
    *key_group(
        Support.SUPPORTED, "",
        Key("MpiParams", TEXT, "mpi_params"),
    ),
    *key_group(
        Support.DIFFERS, "FLURM has no switch plugins, so jobs get no Slingshot VNIs or NVIDIA IMEX channels",
        Key("SwitchParameters", TEXT, "switch_param"),
        Key("SwitchType", TEXT, "switch_type", old_default("switch/none"), compatible=("switch/none",),
            prefix="switch/none"),
    ),
    *key_group(
        Support.DIFFERS, "flurmd always creates a separate Xauthority file for each task, outside the home directory",
        Key("X11Parameters", TEXT, "x11_params"),
    ),
    *key_group(
        Support.NO_EFFECT, "only Slurm's slurmd uses this setting; flurmd does not need it",
        Key("CoreSpecPlugin", TEXT, "core_spec_plugin", old_default("core_spec/none")),
        Key("EpilogMsgTime", U32, "epilog_msg_time", 2000),
        Key("GetEnvTimeout", U16, "get_env_timeout", 2),
        Key("SlurmdHttpAuthParameters", TEXT, "slurmd_http_auth_params", since="25.05"),
        Key("SlurmdSyslogDebug", LEVEL, "slurmd_syslog_debug", 10, export=NEVER),
    ),
    *key_group(
        Support.NO_EFFECT, "this setting is for client commands and does not affect the controller",
        Key("BcastExclude", TEXT, "bcast_exclude", "/lib,/usr/lib,/lib64,/usr/lib64"),
        Key("EioTimeout", U16, "eio_timeout", 60),
        Key("LaunchType", TEXT, "launch_type", "launch/slurm"),
        Key("SallocDefaultCommand", TEXT),
    ),
    *key_group(
        Support.NO_EFFECT, "not needed: FLURM has built-in behavior for this setting",
        Key("GroupUpdateForce", U16, "group_force", 1),
        Key("HttpParserType", TEXT, "http_parser_type", since="25.05"),
        Key("KeepAliveTime", U32),
        Key("RoutePlugin", TEXT, "route_plugin", "route/default"),
        Key("SlurmctldHttpAuthParameters", TEXT, "slurmctld_http_auth_params", since="25.05"),
        Key("SlurmctldPlugstack", TEXT, "slurmctld_plugstack", until="23.11"),
        Key("SlurmctldTimeout", U16, "slurmctld_timeout", 120),
        Key("UrlParserType", TEXT, "url_parser_type", since="25.05"),
    ),
    *key_group(
        Support.NO_EFFECT,
        "only tls/none is supported: Slurm protocol messages are authenticated but not encrypted; see "
        "docs/administration/security.md",
        Key("TLSType", TLS, "tls_type", "tls/none", since="23.11", prefix="tls/none"),
    ),
    *key_group(
        Support.NO_EFFECT, "applies only to TLSType=tls/s2n, which FLURM does not support",
        Key("CertgenParameters", TEXT, since="25.05"),
        Key("CertgenType", TEXT, since="25.05"),
        Key("CertmgrParameters", TEXT, "certmgr_params", since="23.11"),
        Key("CertmgrType", TEXT, "certmgr_type", since="23.11"),
        Key("TLSParameters", TEXT, "tls_params", since="23.11"),
    ),
    *key_group(
        Support.NO_EFFECT, "this setting is obsolete, and current Slurm releases also ignore it",
        Key("CryptoType", TEXT),
        Key("FastSchedule", U16),
        Key("JobCredentialPrivateKey", TEXT, "job_credential_private_key"),
        Key("JobCredentialPublicCertificate", TEXT, "job_credential_public_certificate"),
        Key("PowerParameters", TEXT, "power_parameters"),
        Key("PowerPlugin", TEXT, "power_plugin", ""),
        Key("SchedulerAuth", TEXT, until="23.11"),
    ),
    *key_group(
        Support.NO_EFFECT, "does not affect FLURM's logs; use log_dir and log_level in flurm.toml",
        Key("DebugFlags", DEBUG, "debug_flags", ""),
        Key("LogTimeFormat", LOG_FORMAT, "log_fmt", "iso8601_ms"),
        Key("SlurmctldSyslogDebug", LEVEL, "slurmctld_syslog_debug", 10, export=NEVER),
        Key("SlurmSchedLogFile", TEXT, "sched_logfile", export=NEVER),
        Key("SlurmSchedLogLevel", U16, "sched_log_level", 0, export=NEVER),
    ),
    *key_group(
        Support.SUPPORTED, "see docs/administration/accounting.md",
        Key("JobCompLoc", TEXT, "job_comp_loc", old_default("/var/log/slurm_jobcomp.log", "23.02"),
            setting="job_comp_loc"),
    ),
    *key_group(
        Support.DIFFERS,
        "the filetxt, script and elasticsearch plugins are supported; kafka needs a REST proxy; mysql and lua "
        "write no job completion records",
        Key("JobCompType", TEXT, "job_comp_type", old_default("jobcomp/none"), setting="job_comp_type",
            compatible=("jobcomp/none", "jobcomp/filetxt", "jobcomp/script", "jobcomp/elasticsearch"),
            prefix="jobcomp/none"),
    ),
    *key_group(
        Support.NO_EFFECT, "applies only to JobCompType plugins that FLURM does not support",
        Key("JobCompHost", TEXT, "job_comp_host", "localhost"),
        Key("JobCompPass", TEXT, export=NEVER),
        Key("JobCompPassScript", TEXT, export=NEVER, since="26.05"),
        Key("JobCompPort", U32, "job_comp_port", 0),
        Key("JobCompUser", TEXT, "job_comp_user", "root"),
    ),
    *key_group(
        Support.DIFFERS, "burst buffers use only the settings in burst_buffer.conf",
        Key("BurstBufferParameters", TEXT),
    ),
    *key_group(
        Support.DIFFERS,
        "FLURM's sbcast and srun take the destination and compression only from their options, and send no libraries",
        Key("BcastParameters", TEXT, "bcast_parameters"),
        Key("SbcastParameters", TEXT),
    ),
    *key_group(
        Support.DIFFERS,
        "records are sent only when a job ends, without its script or comments, and only to the target in JobCompLoc",
        Key("JobCompParams", TEXT, "job_comp_params"),
    ),
    *key_group(
        Support.DIFFERS,
        "every step is recorded regardless of max_step_records, and the SSL options do not encrypt any connection",
        Key("AccountingStorageParameters", TEXT, "accounting_storage_params"),
    ),
    *key_group(
        Support.NO_EFFECT, "FLURM verifies both K12 and SHA-3 message hashes, and always sends K12",
        Key("HashPlugin", TEXT, "hash_plugin", "hash/k12", since="22.05"),
    ),
    *key_group(
        Support.NO_EFFECT, "flurmd always measures the usage of jobs; the plugin matters only to Slurm's slurmd",
        Key("JobAcctGatherType", TEXT, "job_acct_gather_type", old_default("jobacct_gather/none")),
    ),
)  # fmt: skip
