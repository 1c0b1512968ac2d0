"""Every limit of associations and QOS, a row each, and which of them hold for a job.

The partition's QOS has the first word, then the job's (the other way round with OverPartQOS), then its association. Of
each limit and TRES the first word counts. A Grp limit of an association is for all below it together, so each one up
to the root holds; its Max limits are for each below it alone, so the nearest holds.
"""

from collections.abc import Iterator
from enum import Enum
from typing import Any, NamedTuple

from flurm.core.policy.tres import WALL
from flurm.core.records.registry import CPU, MEMORY, NODE, Association, Limits, Qos, Registry
from flurm.core.records.scheduling import Payer


class Measure(Enum):
    """What a limit is a limit of."""

    SUBMITTED = "number of pending and running jobs"
    AGEING = "number of jobs accruing age priority"
    HELD = "resources allocated to running jobs"
    MINUTES_LEFT = "TRES-minutes remaining for running jobs"
    MINUTES_SPENT = "TRES-minutes already used"
    SIZE = "maximum resources per job"
    SIZE_ON_A_NODE = "maximum resources per node of a job"
    LEAST_SIZE = "minimum resources per job"
    MINUTES = "TRES-minutes per job"


class Limit(NamedTuple):
    """`name`: on the wire; `title`: in sacctmgr; `reason`: with a place for the TRES; `of_the_first`: whole reasons for
    CPUs, memory and nodes, where Slurm's are irregular; `overrides`: the association's limit, if named otherwise."""

    name: str
    title: str
    measure: Measure
    reason: str = ""
    of_the_first: str = ""
    overrides: str = ""


M = Measure
OF_QOS = (
    Limit("grp_submit_jobs", "GrpSubmitJobs", M.SUBMITTED, "QOSGrpSubmitJobsLimit"),
    Limit("max_submit_jobs_pa", "MaxSubmitJobsPerAccount", M.SUBMITTED, "MaxSubmitJobsPerAccount", "",
          "max_submit_jobs"),
    Limit("max_submit_jobs_pu", "MaxSubmitJobsPerUser", M.SUBMITTED, "QOSMaxSubmitJobPerUserLimit", "",
          "max_submit_jobs"),
    Limit("grp_jobs_accrue", "GrpJobsAccrue", M.AGEING),
    Limit("max_jobs_accrue_pa", "MaxJobsAccruePerAccount", M.AGEING, overrides="max_jobs_accrue"),
    Limit("max_jobs_accrue_pu", "MaxJobsAccruePerUser", M.AGEING, overrides="max_jobs_accrue"),
    Limit("grp_jobs", "GrpJobs", M.HELD, "QOSGrpJobsLimit"),
    Limit("grp_wall", "GrpWall", M.MINUTES_SPENT, "QOSGrpWallLimit"),
    Limit("max_jobs_pa", "MaxJobsPerAccount", M.HELD, "MaxJobsPerAccount", "", "max_jobs"),
    Limit("max_jobs_pu", "MaxJobsPerUser", M.HELD, "QOSMaxJobsPerUserLimit", "", "max_jobs"),
    Limit("max_wall_pj", "MaxWall", M.MINUTES, "QOSMaxWallDurationPerJobLimit"),
    Limit("grp_tres_mins", "GrpTRESMins", M.MINUTES_SPENT, "QOSGrp{}Minutes",
          "QOSGrpCPUMinutesLimit QOSGrpMemoryMinutes"),
    Limit("grp_tres", "GrpTRES", M.HELD, "QOSGrp{}", "QOSGrpCpuLimit QOSGrpMemLimit QOSGrpNodeLimit"),
    Limit("grp_tres_run_mins", "GrpTRESRunMins", M.MINUTES_LEFT, "QOSGrp{}RunMinutes", "QOSGrpCPURunMinutesLimit"),
    Limit("max_tres_run_mins_pa", "MaxTRESRunMinsPerAccount", M.MINUTES_LEFT, "Max{}RunMinsPerAccount"),
    Limit("max_tres_run_mins_pu", "MaxTRESRunMinsPerUser", M.MINUTES_LEFT, "Max{}RunMinsPerUser"),
    Limit("max_tres_mins_pj", "MaxTRESMins", M.MINUTES, "QOSMax{}MinutesPerJob", "QOSMaxCpuMinutesPerJobLimit"),
    Limit("max_tres_pj", "MaxTRES", M.SIZE, "QOSMax{}PerJob",
          "QOSMaxCpuPerJobLimit QOSMaxMemoryPerJob QOSMaxNodePerJobLimit"),
    Limit("max_tres_pn", "MaxTRESPerNode", M.SIZE_ON_A_NODE, "QOSMax{}PerNode"),
    Limit("min_tres_pj", "MinTRES", M.LEAST_SIZE, "QOSMin{}", "QOSMinCpuNotSatisfied"),
    Limit("max_tres_pa", "MaxTRESPerAccount", M.HELD, "Max{}PerAccount"),
    Limit("max_tres_pu", "MaxTRESPerUser", M.HELD, "QOSMax{}PerUser",
          "QOSMaxCpuPerUserLimit QOSMaxMemoryPerUser QOSMaxNodePerUserLimit"),
)  # fmt: skip
OF_ASSOCIATIONS = (
    Limit("grp_submit_jobs", "GrpSubmitJobs", M.SUBMITTED, "AssocGrpSubmitJobsLimit"),
    Limit("max_submit_jobs", "MaxSubmitJobs", M.SUBMITTED, "AssocMaxSubmitJobLimit"),
    Limit("grp_jobs_accrue", "GrpJobsAccrue", M.AGEING),
    Limit("max_jobs_accrue", "MaxJobsAccrue", M.AGEING),
    Limit("grp_jobs", "GrpJobs", M.HELD, "AssocGrpJobsLimit"),
    Limit("grp_wall", "GrpWall", M.MINUTES_SPENT, "AssocGrpWallLimit"),
    Limit("max_jobs", "MaxJobs", M.HELD, "AssocMaxJobsLimit"),
    Limit("max_wall_pj", "MaxWall", M.MINUTES, "AssocMaxWallDurationPerJobLimit"),
    Limit("grp_tres_mins", "GrpTRESMins", M.MINUTES_SPENT, "AssocGrp{}Minutes",
          "AssocGrpCPUMinutesLimit AssocGrpMemMinutes"),
    Limit("grp_tres", "GrpTRES", M.HELD, "AssocGrp{}", "AssocGrpCpuLimit AssocGrpMemLimit AssocGrpNodeLimit"),
    Limit("grp_tres_run_mins", "GrpTRESRunMins", M.MINUTES_LEFT, "AssocGrp{}RunMinutes",
          "AssocGrpCPURunMinutesLimit AssocGrpMemRunMinutes"),
    Limit("max_tres_mins_pj", "MaxTRESMins", M.MINUTES, "AssocMax{}MinutesPerJob",
          "AssocMaxCpuMinutesPerJobLimit AssocMaxMemMinutesPerJob"),
    Limit("max_tres_pj", "MaxTRES", M.SIZE, "AssocMax{}PerJob",
          "AssocMaxCpuPerJobLimit AssocMaxMemPerJob AssocMaxNodePerJobLimit"),
    Limit("max_tres_pn", "MaxTRESPerNode", M.SIZE_ON_A_NODE, "AssocMax{}PerNode",
          "AssocMaxCpuPerNode AssocMaxMemPerNode"),
)  # fmt: skip
_WORDS = {
    "cpu": "Cpu", "mem": "Memory", "node": "Node", "energy": "Energy", "billing": "Billing", "license": "License",
    "gres": "GRES", "bb": "BB",
}  # fmt: skip

Group = tuple[str, int, int | str | None]
"""Jobs that are counted together: "association" or "qos", its id, and within a QOS a uid or an account."""


class Bound(NamedTuple):
    """A limit as it holds for a job: at most so much of a TRES in a group, as `whose` says."""

    limit: Limit
    tres: int
    most: int
    group: Group
    whose: str
    reason: str


def groups_of(payer: Payer, qos: tuple[Qos, ...], lineage: tuple[Association, ...]) -> tuple[Group, ...]:
    """All that a job is counted in."""
    within = None, payer.user_id, payer.account or ""
    return (*(("qos", each.id, who) for each in qos for who in within), *(("association", e.id, None) for e in lineage))


def bounds_of(
    registry: Registry, payer: Payer, qos: tuple[Qos, ...], lineage: tuple[Association, ...]
) -> Iterator[Bound]:
    """Those that hold, in the order in which they are looked at."""
    settled: set[tuple[str, int]] = set()
    within: dict[str, int | str] = {"_pu": payer.user_id, "_pa": payer.account or ""}
    for each in qos:
        for limit, tres, most in _open(OF_QOS, each.limits, settled):
            settled |= {(limit.name, tres), (limit.overrides, tres)}
            group = "qos", each.id, within.get(limit.name[-3:])
            yield Bound(limit, tres, most, group, f"QOS {each.name}", reason_of(registry, limit, tres))
    factor: Any = next((each.limits["limit_factor"] for each in qos if each.limits.get("limit_factor")), 1)
    for row in lineage:
        whose = f"user {row.user} in account {row.account}" if row.user else f"account {row.account}"
        for limit, tres, most in _open(OF_ASSOCIATIONS, row.limits, settled):
            if is_for_each := limit.name.startswith("max_"):
                settled.add((limit.name, tres))
            scaled = int(most * factor) if "tres" in limit.name and "mins" not in limit.name else most
            group = "association", (lineage[0] if is_for_each else row).id, None
            yield Bound(limit, tres, scaled, group, whose, reason_of(registry, limit, tres))


def _open(rows: tuple[Limit, ...], limits: Limits, settled: set[tuple[str, int]]) -> Iterator[tuple[Limit, int, int]]:
    for limit in [each for each in rows if each.name in limits] if limits else ():
        value = limits[limit.name]
        for tres, most in sorted(value.items()) if isinstance(value, dict) else [(WALL, int(value))]:
            if (limit.name, tres) not in settled:
                yield limit, tres, most


def reason_of(registry: Registry, limit: Limit, tres: int) -> str:
    """Why a job waits that this keeps back, as clients print it."""
    if "{" not in limit.reason:
        return limit.reason
    irregular = dict(zip((CPU, MEMORY, NODE), limit.of_the_first.split(), strict=False))
    return irregular.get(tres) or limit.reason.format(_WORDS.get(name_of(registry, tres).partition("/")[0], "Unknown"))


def name_of(registry: Registry, tres: int) -> str:
    """Such as `cpu`; WALL has none."""
    return next((each.name for each in registry.tres.values() if each.id == tres), "")
