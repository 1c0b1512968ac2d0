"""The files beside slurm.conf: gres.conf, topology.conf, cgroup.conf, job_container.conf, oci.conf, burst_buffer.conf.

FLURM reads them to tell what is wrong with them before a switch. Of topology.conf the tree of switches counts
(flurm.config.topology), and burst_buffer.conf does (flurm.config.burst_buffer).
The others are for the node daemons, each of which reads its own.
"""

import re

from flurm.config.slurmconf.keys import Grammar, Key, RecordKind, State
from flurm.config.slurmconf.kinds import TEXT, U32, YES_NO, Kind

_SLURMD = "only Slurm's slurmd uses this setting; flurmd does not need it"
_NOT_FLURMD = "flurmd ignores this setting; it still applies on nodes that run Slurm's slurmd"


def _amount(text: str) -> str:
    if not re.match(r"\.?[0-9]|(unlimited|infinite)$", text, re.IGNORECASE):
        raise ValueError("expected a number")
    return text


def _keys(state: State, note: str, same: tuple[str, ...] = (), **names: str) -> tuple[Key, ...]:
    kinds = {"text": TEXT, "number": Kind("number", _amount), "u32": U32, "yes_no": YES_NO}
    return tuple(
        Key(name, kinds[kind], state=state, note=note, same=same)
        for kind, every in names.items()
        for name in every.split()
    )


_GRES = _keys(State.ACTS, "", text="AutoDetect Cores CPUs Count File Flags Links MultipleFiles Type")
GRES_CONF = Grammar(
    "gres.conf",
    _keys(State.ACTS, "", text="AutoDetect"),
    (
        RecordKind("NodeName", (*_GRES, *_keys(State.ACTS, "", text="Name"))),
        RecordKind("Name", (*_GRES, *_keys(State.ACTS, "", text="NodeName"))),
    ),
)
TOPOLOGY_CONF = Grammar(
    "topology.conf",
    _keys(State.ACTS, "", text="BlockSizes"),
    (
        RecordKind("SwitchName", _keys(State.ACTS, "", text="Nodes Switches", u32="LinkSpeed")),
        RecordKind("BlockName", _keys(State.ACTS, "", text="Nodes")),
    ),
)
CGROUP_CONF = Grammar(
    "cgroup.conf",
    _keys(
        State.ACTS,
        "",
        number="AllowedRAMSpace AllowedSwapSpace MinRAMSpace",
        yes_no="ConstrainDevices ConstrainRAMSpace ConstrainSwapSpace",
    )
    + _keys(State.DIFFERS, _NOT_FLURMD, ("100",), text="MaxKmemPercent MaxRAMPercent MaxSwapPercent")
    + _keys(State.DIFFERS, _NOT_FLURMD, text="AllowedKmemSpace MemorySwappiness MinKmemSpace")
    + _keys(State.DIFFERS, _NOT_FLURMD, ("no",), yes_no="ConstrainKmemSpace SignalChildrenProcesses")
    + _keys(
        State.DIFFERS,
        "flurmd always confines jobs to their allocated cores, unless TaskPlugin is task/none",
        ("yes",),
        yes_no="ConstrainCores",
    )
    + _keys(
        State.DIFFERS,
        "flurmd supports only cgroup v2; see docs/administration/resources.md",
        ("autodetect", "cgroup/v2"),
        text="CgroupPlugin",
    )
    + _keys(
        State.ACCEPTED,
        _SLURMD,
        text="""
            AllowedDevicesFile CgroupMountpoint CgroupReleaseAgentDir CgroupSlice EnableExtraControllers
            MemoryLimitEnforcement MemoryLimitThreshold SystemdTimeout
            """,
        yes_no="CgroupAutomount CgroupJobIdPaths EnableControllers IgnoreSystemd IgnoreSystemdOnFailure TaskAffinity",
    ),
)
_CONTAINER = (
    *_keys(State.ACTS, "", text="BasePath Dirs", yes_no="AutoBasePath"),
    *_keys(
        State.DIFFERS,
        _NOT_FLURMD,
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
            State.ACTS,
            "",
            text="CreateEnvFile EnvExclude RunTimeDelete RunTimeEnvExclude RunTimeRun",
            yes_no="IgnoreFileConfigJson",
        ),
        *_keys(State.DIFFERS, _NOT_FLURMD, text="ContainerPath DisableCleanup DisableHooks MountSpoolDir RunTimeKill"),
        *_keys(
            State.DIFFERS,
            "flurmd ignores this setting and requires RunTimeRun to start containers",
            text="RunTimeCreate RunTimeStart",
        ),
        *_keys(
            State.ACCEPTED, _SLURMD, text="DebugFlags FileDebug RunTimeQuery SrunArgs SrunPath StdIODebug SyslogDebug"
        ),
    ),
)
BURST_BUFFER_CONF = Grammar(
    "burst_buffer.conf",
    _keys(
        State.ACTS,
        "",
        text="AllowUsers DenyUsers Directive Flags",
        u32="OtherTimeout PollInterval StageInTimeout StageOutTimeout ValidateTimeout",
        yes_no="PrivateData",
    )
    + _keys(
        State.ACCEPTED,
        "not needed: burst_buffer.lua performs all burst buffer operations and defines the pools",
        text="""
            CreateBuffer DefaultPool DestroyBuffer GetSysState GetSysStatus Granularity Pools StartStageIn
            StartStageOut StopStageIn StopStageOut
            """,
    ),
)

COMPANIONS = (GRES_CONF, TOPOLOGY_CONF, CGROUP_CONF, JOB_CONTAINER_CONF, OCI_CONF, BURST_BUFFER_CONF)
UNREAD = {
    "namespace.yaml": "flurmd supports only namespace/tmpfs, configured in job_container.conf",
    "resources.yaml": "FLURM does not support hierarchical resources",
    "topology.yaml": "FLURM reads the network topology only from topology.conf",
}
"""Files by which Slurm goes and FLURM does not."""
