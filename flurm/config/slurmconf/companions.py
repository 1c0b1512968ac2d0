"""Grammars of the companion files in slurm.conf's directory.

These are gres.conf, topology.conf, cgroup.conf, job_container.conf, oci.conf and burst_buffer.conf. FLURM parses all of
them to report problems before a migration. The controller uses topology.conf (`flurm.config.topology`) and
burst_buffer.conf (`flurm.config.burst_buffer`). Each node daemon reads its own copy of the others.
"""

import re

from flurm.config.slurmconf.keys import Grammar, Key, RecordKind, Support
from flurm.config.slurmconf.value_types import TEXT, U32, YES_NO, ValueType

_SLURMD_ONLY_NOTE = "only Slurm's slurmd uses this setting; flurmd does not need it"
_KMEM_NOTE = "flurmd sets no separate limit on kernel memory, because cgroup v1 is not supported"
_IGNORED_NOTE = "flurmd ignores this setting; it still applies on nodes that run Slurm's slurmd"


def _check_number(text: str) -> str:
    """Return `text` if it starts with a number or means unlimited. Otherwise raise ValueError."""
    if not re.match(r"\.?[0-9]|(unlimited|infinite)$", text, re.IGNORECASE):
        raise ValueError("expected a number")
    return text


def _keys(state: Support, note: str, compatible: tuple[str, ...] = (), **names: str) -> tuple[Key, ...]:
    """Define keys of a Slurm configuration file that share a support status and explanatory note.

    Each keyword maps a value type to space-separated key names. `compatible` lists the values for which FLURM behaves
    like Slurm.
    """
    kinds = {"text": TEXT, "number": ValueType("number", _check_number), "u32": U32, "yes_no": YES_NO}
    return tuple(
        Key(name, kinds[kind], state=state, note=note, compatible=compatible)
        for kind, key_names in names.items()
        for name in key_names.split()
    )


_GRES = _keys(Support.SUPPORTED, "", text="AutoDetect Cores CPUs Count File Flags Links MultipleFiles Type")
GRES_CONF = Grammar(
    "gres.conf",
    _keys(Support.SUPPORTED, "", text="AutoDetect"),
    (
        RecordKind("NodeName", (*_GRES, *_keys(Support.SUPPORTED, "", text="Name"))),
        RecordKind("Name", (*_GRES, *_keys(Support.SUPPORTED, "", text="NodeName"))),
    ),
)
TOPOLOGY_CONF = Grammar(
    "topology.conf",
    _keys(Support.SUPPORTED, "", text="BlockSizes"),
    (
        RecordKind("SwitchName", _keys(Support.SUPPORTED, "", text="Nodes Switches", u32="LinkSpeed")),
        RecordKind("BlockName", _keys(Support.SUPPORTED, "", text="Nodes")),
    ),
)
CGROUP_CONF = Grammar(
    "cgroup.conf",
    _keys(
        Support.SUPPORTED,
        "",
        number="AllowedRAMSpace AllowedSwapSpace MinRAMSpace",
        yes_no="ConstrainDevices ConstrainRAMSpace ConstrainSwapSpace",
    )
    + _keys(
        Support.DIFFERS,
        "flurmd derives a job's limits only from its allocation, so they can exceed this share of the node's memory",
        ("100",),
        text="MaxRAMPercent MaxSwapPercent",
    )
    + _keys(Support.DIFFERS, _KMEM_NOTE, ("100",), text="MaxKmemPercent")
    + _keys(Support.DIFFERS, _KMEM_NOTE, ("no",), text="AllowedKmemSpace MinKmemSpace", yes_no="ConstrainKmemSpace")
    + _keys(
        Support.DIFFERS,
        "jobs on flurmd use the host's swappiness, because cgroup v1 is not supported",
        text="MemorySwappiness",
    )
    + _keys(
        Support.DIFFERS,
        "flurmd always sends a step's signals to all of its processes, including the children of its tasks",
        ("yes",),
        yes_no="SignalChildrenProcesses",
    )
    + _keys(
        Support.DIFFERS,
        "flurmd always confines jobs to their allocated cores, unless TaskPlugin is task/none",
        ("yes",),
        yes_no="ConstrainCores",
    )
    + _keys(
        Support.DIFFERS,
        "cgroup v1 is not supported; whatever this value is, flurmd uses cgroup v2 if it can, and otherwise CPU "
        "affinity and memory polling; see docs/administration/resources.md",
        ("autodetect", "cgroup/v2"),
        text="CgroupPlugin",
    )
    + _keys(
        Support.NO_EFFECT,
        "only Slurm's slurmd uses this setting; flurmd chooses the paths and controllers of its cgroups itself",
        text="""
            AllowedDevicesFile CgroupMountpoint CgroupReleaseAgentDir CgroupSlice EnableExtraControllers
            MemoryLimitEnforcement MemoryLimitThreshold SystemdTimeout
            """,
        yes_no="CgroupAutomount CgroupJobIdPaths EnableControllers IgnoreSystemd IgnoreSystemdOnFailure TaskAffinity",
    ),
)
_CONTAINER = (
    *_keys(Support.SUPPORTED, "", text="BasePath Dirs", yes_no="AutoBasePath"),
    *_keys(
        Support.DIFFERS,
        _IGNORED_NOTE,
        text="""
            CloneNSEpilog CloneNSEpilog_Wait CloneNSProlog CloneNSScript CloneNSScript_Wait EntireStepInNS InitScript
            """,
        yes_no="Shared",
    ),
)
JOB_CONTAINER_CONF = Grammar("job_container.conf", _CONTAINER, (RecordKind("NodeName", _CONTAINER),), leader="BasePath")
OCI_CONF = Grammar(
    "oci.conf",
    (
        *_keys(
            Support.SUPPORTED,
            "",
            text="CreateEnvFile EnvExclude RunTimeDelete RunTimeEnvExclude RunTimeRun",
            yes_no="IgnoreFileConfigJson",
        ),
        *_keys(
            Support.DIFFERS, _IGNORED_NOTE, text="ContainerPath DisableCleanup DisableHooks MountSpoolDir RunTimeKill"
        ),
        *_keys(
            Support.DIFFERS,
            "flurmd ignores this setting and requires RunTimeRun to start containers",
            text="RunTimeCreate RunTimeStart",
        ),
        *_keys(
            Support.NO_EFFECT,
            _SLURMD_ONLY_NOTE,
            text="DebugFlags FileDebug RunTimeQuery SrunArgs SrunPath StdIODebug SyslogDebug",
        ),
    ),
)
BURST_BUFFER_CONF = Grammar(
    "burst_buffer.conf",
    _keys(
        Support.SUPPORTED,
        "",
        text="AllowUsers DenyUsers Directive Flags",
        u32="OtherTimeout PollInterval StageInTimeout StageOutTimeout ValidateTimeout",
        yes_no="PrivateData",
    )
    + _keys(
        Support.NO_EFFECT,
        "not needed: burst_buffer.lua performs all burst buffer operations and defines the pools",
        text="""
            CreateBuffer DefaultPool DestroyBuffer GetSysState GetSysStatus Granularity Pools StartStageIn
            StartStageOut StopStageIn StopStageOut
            """,
    ),
)
HELPERS_CONF = Grammar(
    "helpers.conf",
    (
        *_keys(Support.SUPPORTED, "", text="AllowUserBoot", u32="BootTime ExecTime"),
        Key("MutuallyExclusive", TEXT, state=Support.SUPPORTED, repeated=True),
    ),
    (
        RecordKind("NodeName", _keys(Support.SUPPORTED, "", text="Feature Flags Helper")),
        RecordKind("Feature", _keys(Support.SUPPORTED, "", text="Flags Helper")),
    ),
)
MPI_CONF = Grammar(
    "mpi.conf",
    _keys(Support.SUPPORTED, "", text="PMIxEnv")
    + _keys(Support.DIFFERS, _IGNORED_NOTE, text="PMIxCliTmpDirBase PMIxShareServerTopology PMIxTimeout")
    + _keys(
        Support.NO_EFFECT,
        _SLURMD_ONLY_NOTE,
        text="""
            PMIxCollFence PMIxDebug PMIxDirectConn PMIxDirectConnEarly PMIxDirectConnUCX PMIxDirectSameArch
            PMIxFenceBarrier PMIxNetDevicesUCX PMIxTlsUCX
            """,
    ),
)

COMPANIONS = (
    GRES_CONF,
    TOPOLOGY_CONF,
    CGROUP_CONF,
    JOB_CONTAINER_CONF,
    OCI_CONF,
    BURST_BUFFER_CONF,
    HELPERS_CONF,
    MPI_CONF,
)
UNSUPPORTED_FILES = {
    "namespace.yaml": "flurmd supports only namespace/tmpfs, configured in job_container.conf",
    "resources.yaml": "FLURM does not support hierarchical resources",
}
"""The files that Slurm reads and FLURM ignores, each with an explanation."""
