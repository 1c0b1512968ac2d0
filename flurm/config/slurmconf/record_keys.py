"""Tables of the keys in slurm.conf's NodeName, PartitionName, NodeSet and DownNodes records.

Generated lines have their keys in table order. If two keys define the same setting, the first takes precedence and is
the one written.
"""

from functools import partial

from flurm.config.slurmconf.keys import ExportPolicy, Key, RecordKind, Support
from flurm.config.slurmconf.value_types import (
    MINUTES,
    NODE_STATE,
    OVERSUBSCRIBE,
    PARTITION_STATE,
    PREEMPT,
    TEXT,
    U16,
    U32,
    U64,
    WEIGHTS,
    YES_NO,
)

ALWAYS = ExportPolicy.ALWAYS
_supported = partial(Key, state=Support.SUPPORTED)
_differs = partial(Key, state=Support.DIFFERS)
_passed_on = partial(
    Key, state=Support.NO_EFFECT, note="passed on to nodes and clients, but does not affect scheduling"
)

NODE_NAME = RecordKind("NodeName", (
    _supported("NodeHostname", TEXT, setting="hostname"),
    _supported("NodeAddr", TEXT, setting="address"),
    _supported("BcastAddr", TEXT, setting="bcast_address"),
    _supported("Port", TEXT, setting="port", export=ALWAYS),
    _supported("CPUs", U16, setting="cpus", export=ALWAYS),
    _supported("Procs", U16, setting="cpus"),
    _supported("Boards", U16, setting="boards"),
    _supported("SocketsPerBoard", U16, setting="sockets_per_board", export=ALWAYS),
    _supported("Sockets", U16, setting="sockets"),
    _supported("CoresPerSocket", U16, setting="cores_per_socket", export=ALWAYS),
    _supported("ThreadsPerCore", U16, setting="threads_per_core", export=ALWAYS),
    _supported("RealMemory", U64, setting="real_memory_mib", export=ALWAYS),
    _supported("TmpDisk", U32, setting="tmp_disk_mib"),
    _supported("Feature", TEXT, setting="features"),
    _supported("Features", TEXT, setting="features"),
    _supported("Gres", TEXT, setting="gres"),
    _supported("Weight", U32, setting="weight"),
    _supported("CoreSpecCount", U16, setting="core_spec_count"),
    _supported("CpuSpecList", TEXT, setting="cpu_spec_list"),
    _supported("MemSpecLimit", U64, setting="mem_spec_limit_mib"),
    _supported("State", NODE_STATE, setting="state", export=ALWAYS),
    _supported("Reason", TEXT, setting="reason"),
    _supported("CpuBind", TEXT, setting="cpu_bind"),
    _supported("Topology", TEXT, setting="topology", since="25.05"),
    _differs("Parameters", TEXT, since="26.05",
        note="the controller and flurmd apply only the cluster-wide SlurmdParameters"),
    _supported("SuspendTime", TEXT, setting="suspend_time", since="26.05"),
    _passed_on("TRESWeights", TEXT, setting="tres_weights"),
    _differs("RestrictedCoresPerGPU", U16, setting="restricted_cores_per_gpu", since="23.11",
        note="FLURM does not reserve cores for GPU jobs, so jobs without GPUs can use every core"),
), has_defaults=True)  # fmt: skip

PARTITION_NAME = RecordKind("PartitionName", (
    _supported("Nodes", TEXT, setting="nodes", export=ALWAYS),
    _supported("Default", YES_NO, setting="default"),
    _supported("MaxTime", MINUTES, setting="max_time", export=ALWAYS),
    _supported("DefaultTime", MINUTES, setting="default_time"),
    _supported("State", PARTITION_STATE, setting="state", export=ALWAYS),
    _supported("MaxNodes", TEXT, setting="max_nodes"),
    _supported("MinNodes", U32, setting="min_nodes"),
    _supported("AllowGroups", TEXT, setting="allow_groups"),
    _supported("AllowAccounts", TEXT, setting="allow_accounts"),
    _supported("AllowQos", TEXT, setting="allow_qos"),
    _supported("AllocNodes", TEXT, setting="alloc_nodes"),
    _supported("DenyAccounts", TEXT, setting="deny_accounts"),
    _supported("DenyQos", TEXT, setting="deny_qos"),
    _supported("Alternate", TEXT, setting="alternate"),
    _supported("DefMemPerCPU", TEXT, setting="def_mem_per_cpu"),
    _supported("DefMemPerNode", TEXT, setting="def_mem_per_node"),
    _supported("MaxMemPerCPU", TEXT, setting="max_mem_per_cpu"),
    _supported("MaxMemPerNode", TEXT, setting="max_mem_per_node"),
    _supported("MaxCPUsPerNode", TEXT, setting="max_cpus_per_node"),
    _supported("DisableRootJobs", YES_NO, setting="disable_root_jobs"),
    _supported("ExclusiveUser", YES_NO, setting="exclusive_user"),
    _supported("GraceTime", U32, setting="grace_time"),
    _supported("Hidden", YES_NO, setting="hidden"),
    _supported("LLN", YES_NO, setting="lln"),
    _supported("OverSubscribe", OVERSUBSCRIBE, setting="over_subscribe"),
    _supported("Shared", OVERSUBSCRIBE, setting="over_subscribe"),
    _supported("OverTimeLimit", MINUTES, setting="over_time_limit"),
    _supported("PreemptMode", PREEMPT, setting="preempt_mode"),
    _supported("PriorityJobFactor", U16, setting="priority_job_factor"),
    _supported("PriorityTier", U16, setting="priority_tier"),
    _supported("Priority", U16, setting="priority_tier"),
    _supported("QOS", TEXT, setting="qos"),
    _supported("ReqResv", YES_NO, setting="req_resv"),
    _supported("RootOnly", YES_NO, setting="root_only"),
    _supported("TRESBillingWeights", WEIGHTS, setting="tres_billing_weights"),
    _supported("CpuBind", TEXT, setting="cpu_bind"),
    _supported("DefCpuPerGPU", TEXT, setting="def_cpu_per_gpu"),
    _supported("DefMemPerGPU", TEXT, setting="def_mem_per_gpu"),
    _supported("Exclusive", TEXT, setting="exclusive", since="26.05"),
    _supported("ExclusiveTopo", YES_NO, setting="exclusive_topo", since="23.11"),
    _supported("MaxCPUsPerSocket", TEXT, setting="max_cpus_per_socket", since="23.11"),
    _supported("PowerDownOnIdle", YES_NO, setting="power_down_on_idle", since="23.11"),
    _supported("ResumeTimeout", U16, setting="resume_timeout"),
    _differs("SelectTypeParameters", TEXT, setting="select_type_parameters", note=(
        "the cluster-wide SelectTypeParameters apply to all partitions"
    )),
    _supported("SuspendTime", TEXT, setting="suspend_time"),
    _supported("SuspendTimeout", U16, setting="suspend_timeout"),
    _supported("Topology", TEXT, setting="topology", since="25.05"),
), has_defaults=True)  # fmt: skip

NODE_SET = RecordKind("NodeSet", (
    _supported("Feature", TEXT, setting="dynamic_features"),
    _supported("Nodes", TEXT, setting="nodes"),
))  # fmt: skip

DOWN_NODES = RecordKind("DownNodes", (
    _supported("Reason", TEXT, setting="reason"),
    _supported("State", TEXT, setting="state"),
))  # fmt: skip

POWER_ACTION = RecordKind("PowerAction", (
    _differs("Location", TEXT, setting="power_actions", since="26.05",
        note="nodes run actions only for reboots, and `scontrol power` refuses the option action="),
    _supported("Program", TEXT, setting="power_actions", since="26.05"),
))  # fmt: skip

RECORDS = (NODE_NAME, PARTITION_NAME, NODE_SET, DOWN_NODES, POWER_ACTION)
