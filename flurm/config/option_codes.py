"""Numeric codes of slurm.conf options in Slurm's configuration record: bit flags and enumerations."""

from collections.abc import Mapping

import msgspec

NO_VAL16, NO_VAL, INFINITE = 0xFFFE, 0xFFFFFFFE, 0xFFFFFFFF
MEM_PER_CPU = 1 << 63


class FlagCodes(msgspec.Struct, frozen=True):
    """The protocol bit mask of each option in a slurm.conf flag list, such as PrologFlags."""

    codes: Mapping[str, int]


class ChoiceCodes(msgspec.Struct, frozen=True):
    """The protocol number of each option of a slurm.conf setting that takes exactly one option."""

    codes: Mapping[str, int]


DEBUG_FLAGS = {
    "SelectType": 1 << 0, "Steps": 1 << 1, "Triggers": 1 << 2, "CPU_Bind": 1 << 3, "NetworkRaw": 1 << 4,
    "NO_CONF_HASH": 1 << 5, "Gres": 1 << 6, "MPI": 1 << 7, "Data": 1 << 8, "WorkQueue": 1 << 9, "Network": 1 << 10,
    "Priority": 1 << 11, "Backfill": 1 << 12, "Gang": 1 << 13, "Reservation": 1 << 14, "FrontEnd": 1 << 15,
    "Switch": 1 << 17, "Energy": 1 << 18, "License": 1 << 20, "Profile": 1 << 21, "Interconnect": 1 << 22,
    "JobContainer": 1 << 24, "Protocol": 1 << 26, "BackfillMap": 1 << 27, "TraceJobs": 1 << 28, "Route": 1 << 29,
    "BurstBuffer": 1 << 40, "CpuFrequency": 1 << 41, "Power": 1 << 42, "NodeFeatures": 1 << 47,
    "Federation": 1 << 48, "Hetjob": 1 << 49, "Accrue": 1 << 50, "Agent": 1 << 52, "Dependency": 1 << 53,
    "JobAccountGather": 1 << 54, "Cgroup": 1 << 55, "Script": 1 << 56,
}  # fmt: skip

LEVELS = ChoiceCodes({
    "quiet": 0, "fatal": 1, "error": 2, "info": 3, "verbose": 4, "debug": 5, "debug2": 6, "debug3": 7, "debug4": 8,
    "debug5": 9,
})  # fmt: skip

SELECT_BITS = FlagCodes({
    "CR_CPU": 1, "CR_Socket": 2, "CR_Core": 4, "CR_Memory": 16, "CR_CPU_Memory": 17, "CR_Socket_Memory": 18,
    "CR_Core_Memory": 20, "CR_ONE_TASK_PER_CORE": 0x100, "CR_Pack_Nodes": 0x200, "CR_CORE_DEFAULT_DIST_BLOCK": 0x1000,
    "CR_LLN": 0x4000,
})  # fmt: skip

PREEMPT_BITS = FlagCodes({"OFF": 0, "SUSPEND": 1, "REQUEUE": 2, "CANCEL": 8, "WITHIN": 0x4000, "GANG": 0x8000})
ENFORCE_BITS = FlagCodes({
    "none": 0, "associations": 1, "limits": 3, "wckeys": 5, "qos": 9, "safe": 19, "nojobs": 96, "nosteps": 64,
})  # fmt: skip
PRIVATE_BITS = FlagCodes({
    "none": 0, "jobs": 1, "nodes": 2, "partitions": 4, "usage": 8, "users": 16, "accounts": 32, "reservations": 64,
    "cloud": 128, "events": 256,
})  # fmt: skip
PROLOG_BITS = FlagCodes({
    "Alloc": 1, "NoHold": 3, "Contain": 5, "Serial": 8, "X11": 21, "DeferBatch": 33, "ForceRequeueOnFail": 65,
    "RunInJob": 133,
})  # fmt: skip
PRIORITY_BITS = FlagCodes({
    "ACCRUE_ALWAYS": 1, "MAX_TRES": 2, "SMALL_RELATIVE_TO_TIME": 4, "DEPTH_OBLIVIOUS": 8, "CALCULATE_RUNNING": 16,
    "FAIR_TREE": 32, "INCR_ONLY": 64, "NO_NORMAL_ASSOC": 128, "NO_NORMAL_PART": 256, "NO_NORMAL_QOS": 512,
    "NO_NORMAL_TRES": 1024, "NO_NORMAL_ALL": 1920, "MAX_TRES_GRES": 2048,
})  # fmt: skip
RECONFIG_BITS = FlagCodes({
    "KeepPartInfo": 1, "KeepPartState": 2, "KeepPowerSaveSettings": 4, "KeepNodeStateFuture": 8,
})  # fmt: skip
HEALTH_BITS = FlagCodes({"IDLE": 1, "ALLOC": 2, "MIXED": 4, "NONDRAINED_IDLE": 8, "ANY": 15, "CYCLE": 0x8000})
RESET = ChoiceCodes({"NONE": 0, "NOW": 1, "DAILY": 2, "WEEKLY": 3, "MONTHLY": 4, "QUARTERLY": 5, "YEARLY": 6})
LOG_FORMATS = ChoiceCodes({
    "iso8601_ms": 0, "iso8601": 1, "rfc5424_ms": 2, "rfc5424": 3, "clock": 4, "short": 5, "thread_id": 6, "rfc3339": 7,
})  # fmt: skip
TASK_BITS = FlagCodes({
    "None": 32, "Threads": 2, "Cores": 4, "Sockets": 8, "SlurmdOffSpec": 0x40000, "OOMKillStep": 0x100000, "Verbose": 1,
    "Autobind=none": 0, "Autobind=threads": 0x4000, "Autobind=cores": 0x10000, "Autobind=sockets": 0x20000,
})  # fmt: skip
