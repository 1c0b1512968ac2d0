"""The options and plugin names of slurm.conf that FLURM does not implement, each with its consequence.

`DIFFERING_OPTIONS` and `UNNEEDED_OPTIONS` map a key to space-separated option names and the note that
`flurm check-config` prints for them. parameters.py turns them into rows of its table.
"""

_CONMGR = """
    conmgr_connect_timeout conmgr_max_connections conmgr_quiesce_timeout conmgr_read_timeout conmgr_threads
    conmgr_use_poll conmgr_wait_write_delay conmgr_write_timeout
    """
C_PLUGINS_NOTE = "Slurm's C plugin interfaces other than SPANK are not supported"

DIFFERING_OPTIONS = {
    "AuthAltParameters": {
        "use_jwt_client_ids use_jwt_client_ids_only":
            "the IDs and groups in a token are neither used nor required, so its user must exist on the controllers",
    },
    "CommunicationParameters": {
        "DisableIPv4": "FLURM's daemons still accept and make IPv4 connections",
        "host_unreach_retry_count": "FLURM makes no additional attempts to connect to an unreachable host",
    },
    "JobAcctGatherParams": {
        "NoShared UsePss no_file_cache":
            "flurmd does not change how it measures memory, so sstat and sacct can show higher usage than with slurmd",
    },
    "LaunchParameters": {
        "batch_step_set_cpu_freq interactive_step_set_cpu_freq":
            "flurmd never sets CPU frequencies, so the step runs at the node's current frequency",
        "cray_net_exclusive": "jobs get no exclusive access to a Cray network",
        "mpir_use_nodeaddr": "FLURM's srun has no MPIR interface; use Slurm's srun with parallel debuggers",
        "slurmstepd_memlock slurmstepd_memlock_all": "flurmd does not lock a stepd's memory, so it can be swapped out",
        "ulimit_pam_adopt": "flurmd sets no RLIMIT_RSS for adopted SSH sessions",
    },
    "PreemptParameters": {
        "reclaim_licenses": "a job waits for licenses instead of preempting the jobs that hold them",
        "suspend_grace_time": "flurmd always sends SIGSTOP two seconds after SIGTSTP",
    },
    "PrologFlags": {
        "RunInJob": "flurmd treats this flag as Alloc, so the prolog and epilog run outside the job's cgroup",
    },
    "SchedulerParameters": {
        "delay_boot": "a job can reboot nodes at once, without waiting for nodes that already have its features",
        "disable_hetjob_steps": "FLURM's srun still starts steps that span the components of a heterogeneous job",
        "no_backup_scheduling": "whichever controller becomes the leader schedules jobs",
        "spec_cores_first": "the highest cores of each socket are reserved; use CpuSpecList to reserve others",
        "time_min_as_soft_limit": "a job whose time limit was lowered towards --time-min ends at the lowered limit",
        "whole_hetjob whole_pack":
            "a request to cancel, hold or release one component is not extended to the whole heterogeneous job",
    },
    "SelectTypeParameters": {
        "CR_NO_DIST_TOPO_BLOCK": "this flag does not change the order in which a step's tasks are assigned to nodes",
        "ONE_TASK_PER_SHARING_GRES": "several tasks of a job can get their shards or MPS from the same GPU",
    },
    "SlurmctldParameters": {
        "max_dbd_msg_action":
            "the controller keeps running while accounting is unavailable, and queues the records on disk",
    },
    "SlurmdParameters": {
        "l3cache_as_socket numa_node_as_socket":
            "flurmd detects only physical sockets, so task binding may not follow caches or NUMA nodes",
    },
    "TaskPluginParam": {
        "Autobind": "flurmd applies no fallback binding, so tasks that it cannot bind share all CPUs of their step",
        "SlurmdOffSpec": "flurmd does not bind itself, so it can run on the cores reserved for the system",
        "SlurmdSpecOverride":
            "flurmd does not reserve the CPUs and memory that its cgroup lacks; set CpuSpecList and MemSpecLimit",
    },
    "TopologyParam": {
        "Dragonfly": "jobs are placed as in an ordinary tree, on few leaf switches instead of across many",
        "RoutePart RouteTree": "FLURM's messages to nodes are not routed by partition or switch",
        "TopoMaxSizeUnroll": "this value does not change which sizes are tried for a job with a range of node counts",
        "TopoOptional": "with topology/tree, placement is topology-aware for every job, even without --switches",
    },
}  # fmt: skip
"""Options without which jobs or daemons can behave differently than under Slurm."""

UNNEEDED_OPTIONS = {
    "CommunicationParameters": {
        "block_null_hash": "FLURM always rejects a credential without a hash of the message",
    },
    "DependencyParameters": {"max_depend_depth": "FLURM finds circular dependencies of any length"},
    "LaunchParameters": {"lustre_no_flush": "flurmd never flushes the Lustre cache"},
    "PriorityFlags": {"FAIR_TREE": "Fair Tree is the default"},
    "SchedulerParameters": {
        "batch_sched_delay defer defer_batch max_rpc_cnt max_sched_time sched_interval sched_min_interval":
            "the scheduler runs a bounded quick pass after each event, without blocking requests",
        "default_queue_depth partition_job_depth":
            "the quick pass limits its own work, and the backfill sweep covers the rest of the queue",
        "bf_continue": "a backfill sweep always continues where it paused",
        "bf_yield_interval bf_yield_rpc_cnt bf_yield_sleep": "backfill runs in short slices and holds no lock",
        "bf_resolution bf_window_linear": "backfill plans to the second",
        "bf_node_space_size": "the backfill plan has no table of fixed size",
        "bf_running_job_reserve": "the backfill plan always includes running jobs",
        "bf_hetjob_immediate":
            "a heterogeneous job starts as soon as all its components fit; this does not imply bf_hetjob_prio=min",
        "build_queue_timeout": "the scheduler updates its queue incrementally",
        "correspond_after_task_cnt": "FLURM checks aftercorr dependencies for every array task",
        "enable_hetjob_steps": "steps can always span the components of a heterogeneous job",
        "Ignore_NUMA": "flurmd never counts NUMA nodes as sockets",
        "max_job_bf": "this option is obsolete; use bf_max_job_test",
        "reduce_completing_frag": "CompleteWait always delays only the partitions of a completing job's nodes",
        "sbatch_wait_nodes": "a batch script always waits until all of its nodes are ready",
        "step_retry_count step_retry_time": "waiting steps are retried when a step of their job ends",
    },
    "SelectTypeParameters": {"OTHER_CONS_TRES": "FLURM always selects resources as select/cons_tres does"},
    "SlurmctldParameters": {
        _CONMGR: "the controller sizes its own pool of handlers, and max_connections in flurm.toml limits its clients",
        "enable_async_reply": "a request that waits for its reply does not block other requests",
        "validate_nodeaddr_threads": "the controller resolves a node's address when it contacts the node",
    },
    "SlurmdParameters": {
        _CONMGR: "this option tunes only slurmd, and flurmd keeps its own connection limits and timeouts",
        "allow_ecores": "flurmd always uses efficiency cores too",
        "contain_spank": "flurmd always runs a step's SPANK callbacks in the job's namespace",
    },
}  # fmt: skip
"""Options that ask for what FLURM does anyway, or that tune a mechanism that it does not have."""

IMPLEMENTED_VALUES = {
    "JobAcctGatherFrequency": (r"\d+|task=.*|\w+=0", "flurmd writes no job profiles, so it takes no such samples"),
    "JobContainerType": (r".*/(none|tmpfs)", f"jobs on flurmd get no private namespaces; {C_PLUGINS_NOTE}"),
    "MetricsType": (r"(.*/)?(none|openmetrics)", f"the pages under /metrics/ stay empty; {C_PLUGINS_NOTE}"),
    "MpiDefault": (r"none|pmi2|pmix(_v\d+)?", "FLURM's srun fails unless --mpi selects none, pmi2 or pmix"),
    "TaskPlugin": (r"task/(none|affinity|cgroup)", f"flurmd starts tasks without this plugin; {C_PLUGINS_NOTE}"),
}
"""For supported keys that accept any text: a pattern of the implemented values, and the consequence of the others."""
