"""The keys inside slurm.conf's records, a row each: NodeName, PartitionName, NodeSet and DownNodes lines.

Lines that FLURM writes have the keys in this order. Where two keys set the same, the first counts and is written.
"""

from functools import partial

from flurm.config.slurmconf.keys import Key, RecordKind, State, Told
from flurm.config.slurmconf.kinds import (
    MINUTES,
    NODE_STATE,
    PARTITION_STATE,
    PREEMPT,
    SHARING,
    TEXT,
    U16,
    U32,
    U64,
    WEIGHTS,
    YES_NO,
)

ALWAYS = Told.ALWAYS
_acts = partial(Key, state=State.ACTS)
_differs = partial(Key, state=State.DIFFERS)
_told = partial(Key, state=State.ACCEPTED, note="passed on to nodes and clients, but does not affect scheduling")

NODE_NAME = RecordKind("NodeName", (
    _acts("NodeHostname", TEXT, sets="hostname"),
    _acts("NodeAddr", TEXT, sets="address"),
    _acts("BcastAddr", TEXT, sets="bcast_address"),
    _acts("Port", TEXT, sets="port", told=ALWAYS),
    _acts("CPUs", U16, sets="cpus", told=ALWAYS),
    _acts("Procs", U16, sets="cpus"),
    _acts("Boards", U16, sets="boards"),
    _acts("SocketsPerBoard", U16, sets="sockets_per_board", told=ALWAYS),
    _acts("Sockets", U16, sets="sockets"),
    _acts("CoresPerSocket", U16, sets="cores_per_socket", told=ALWAYS),
    _acts("ThreadsPerCore", U16, sets="threads_per_core", told=ALWAYS),
    _acts("RealMemory", U64, sets="real_memory_mib", told=ALWAYS),
    _acts("TmpDisk", U32, sets="tmp_disk_mib"),
    _acts("Feature", TEXT, sets="features"),
    _acts("Features", TEXT, sets="features"),
    _acts("Gres", TEXT, sets="gres"),
    _acts("Weight", U32, sets="weight"),
    _acts("CoreSpecCount", U16, sets="core_spec_count"),
    _acts("CpuSpecList", TEXT, sets="cpu_spec_list"),
    _acts("MemSpecLimit", U64, sets="mem_spec_limit_mib"),
    _acts("State", NODE_STATE, sets="state", told=ALWAYS),
    _acts("Reason", TEXT, sets="reason"),
    _acts("CpuBind", TEXT, sets="cpu_bind"),
    _told("TRESWeights", TEXT, sets="tres_weights"),
    _differs("RestrictedCoresPerGPU", U16, sets="restricted_cores_per_gpu", since="23.11",
             note="FLURM does not reserve cores for GPU jobs, so jobs without GPUs can use every core"),
), has_defaults=True)  # fmt: skip

PARTITION_NAME = RecordKind("PartitionName", (
    _acts("Nodes", TEXT, sets="nodes", told=ALWAYS),
    _acts("Default", YES_NO, sets="default"),
    _acts("MaxTime", MINUTES, sets="max_time", told=ALWAYS),
    _acts("DefaultTime", MINUTES, sets="default_time"),
    _acts("State", PARTITION_STATE, sets="state", told=ALWAYS),
    _acts("MaxNodes", TEXT, sets="max_nodes"),
    _acts("MinNodes", U32, sets="min_nodes"),
    _acts("AllowGroups", TEXT, sets="allow_groups"),
    _acts("AllowAccounts", TEXT, sets="allow_accounts"),
    _acts("AllowQos", TEXT, sets="allow_qos"),
    _acts("AllocNodes", TEXT, sets="alloc_nodes"),
    _acts("DenyAccounts", TEXT, sets="deny_accounts"),
    _acts("DenyQos", TEXT, sets="deny_qos"),
    _acts("Alternate", TEXT, sets="alternate"),
    _acts("DefMemPerCPU", TEXT, sets="def_mem_per_cpu"),
    _acts("DefMemPerNode", TEXT, sets="def_mem_per_node"),
    _acts("MaxMemPerCPU", TEXT, sets="max_mem_per_cpu"),
    _acts("MaxMemPerNode", TEXT, sets="max_mem_per_node"),
    _acts("MaxCPUsPerNode", TEXT, sets="max_cpus_per_node"),
    _acts("DisableRootJobs", YES_NO, sets="disable_root_jobs"),
    _acts("ExclusiveUser", YES_NO, sets="exclusive_user"),
    _acts("GraceTime", U32, sets="grace_time"),
    _acts("Hidden", YES_NO, sets="hidden"),
    _acts("LLN", YES_NO, sets="lln"),
    _acts("OverSubscribe", SHARING, sets="over_subscribe"),
    _acts("Shared", SHARING, sets="over_subscribe"),
    _acts("OverTimeLimit", MINUTES, sets="over_time_limit"),
    _acts("PreemptMode", PREEMPT, sets="preempt_mode"),
    _acts("PriorityJobFactor", U16, sets="priority_job_factor"),
    _acts("PriorityTier", U16, sets="priority_tier"),
    _acts("Priority", U16, sets="priority_tier"),
    _acts("QOS", TEXT, sets="qos"),
    _acts("ReqResv", YES_NO, sets="req_resv"),
    _acts("RootOnly", YES_NO, sets="root_only"),
    _acts("TRESBillingWeights", WEIGHTS, sets="tres_billing_weights"),
    _acts("CpuBind", TEXT, sets="cpu_bind"),
    _acts("DefCpuPerGPU", TEXT, sets="def_cpu_per_gpu"),
    _acts("DefMemPerGPU", TEXT, sets="def_mem_per_gpu"),
    _differs("ExclusiveTopo", YES_NO, sets="exclusive_topo", since="23.11", note=(
        "FLURM ignores this setting, so jobs may share a switch or block"
    )),
    _acts("MaxCPUsPerSocket", TEXT, sets="max_cpus_per_socket", since="23.11"),
    _acts("PowerDownOnIdle", YES_NO, sets="power_down_on_idle", since="23.11"),
    _acts("ResumeTimeout", U16, sets="resume_timeout"),
    _differs("SelectTypeParameters", TEXT, sets="select_type_parameters", note=(
        "the cluster-wide SelectTypeParameters apply to all partitions"
    )),
    _acts("SuspendTime", TEXT, sets="suspend_time"),
    _acts("SuspendTimeout", U16, sets="suspend_timeout"),
    _differs("Topology", TEXT, sets="topology", since="25.05", note=(
        "the topology in topology.conf applies to all partitions"
    )),
), has_defaults=True)  # fmt: skip

NODE_SET = RecordKind("NodeSet", (
    _acts("Feature", TEXT, sets="dynamic_features"),
    _acts("Nodes", TEXT, sets="nodes"),
))  # fmt: skip

DOWN_NODES = RecordKind("DownNodes", (
    _acts("Reason", TEXT, sets="reason"),
    _acts("State", TEXT, sets="state"),
))  # fmt: skip

RECORDS = (NODE_NAME, PARTITION_NAME, NODE_SET, DOWN_NODES)
