"""The tables of association and QOS limits, and the rules for which of them apply to a job.

For each limit and TRES, the first setting wins: the partition's QOS, then the job's QOS (reversed with OverPartQOS),
then its association. An association's Grp limit covers its whole subtree, so all of them up to the root apply. Its Max
limits apply to each descendant separately, so only the nearest applies.
"""

from collections.abc import Iterator
from enum import Enum
from typing import Any, NamedTuple

from flurm.core.policy.tres import WALL
from flurm.core.records.registry import CPU, MEMORY, NODE, Association, Limits, Qos, Registry
from flurm.core.records.scheduling import LimitKey


class Measure(Enum):
    """The quantity that an association or QOS limit restricts."""

    SUBMITTED = "number of pending and running jobs"
    ACCRUING = "number of jobs accruing age priority"
    HELD = "resources allocated to running jobs"
    MINUTES_LEFT = "TRES-minutes remaining for running jobs"
    MINUTES_SPENT = "TRES-minutes already used"
    SIZE = "maximum resources per job"
    SIZE_PER_NODE = "maximum resources per node of a job"
    MIN_SIZE = "minimum resources per job"
    MINUTES = "TRES-minutes per job"


class Limit(NamedTuple):
    """The definition of one association or QOS limit.

    `name` is its wire name and `title` its sacctmgr name. `reason` is the pending reason, with a placeholder for the
    TRES. `irregular_reasons` lists the full reasons for CPUs, memory and nodes where Slurm's do not fit that pattern.
    `overrides` is the corresponding association limit if its name differs.
    """

    name: str
    title: str
    measure: Measure
    reason: str = ""
    irregular_reasons: str = ""
    overrides: str = ""


M = Measure
QOS_LIMITS = (
    Limit("grp_submit_jobs", "GrpSubmitJobs", M.SUBMITTED, "QOSGrpSubmitJobsLimit"),
    Limit("max_submit_jobs_pa", "MaxSubmitJobsPerAccount", M.SUBMITTED, "MaxSubmitJobsPerAccount", "",
          "max_submit_jobs"),
    Limit("max_submit_jobs_pu", "MaxSubmitJobsPerUser", M.SUBMITTED, "QOSMaxSubmitJobPerUserLimit", "",
          "max_submit_jobs"),
    Limit("grp_jobs_accrue", "GrpJobsAccrue", M.ACCRUING),
    Limit("max_jobs_accrue_pa", "MaxJobsAccruePerAccount", M.ACCRUING, overrides="max_jobs_accrue"),
    Limit("max_jobs_accrue_pu", "MaxJobsAccruePerUser", M.ACCRUING, overrides="max_jobs_accrue"),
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
    Limit("max_tres_pn", "MaxTRESPerNode", M.SIZE_PER_NODE, "QOSMax{}PerNode"),
    Limit("min_tres_pj", "MinTRES", M.MIN_SIZE, "QOSMin{}", "QOSMinCpuNotSatisfied"),
    Limit("max_tres_pa", "MaxTRESPerAccount", M.HELD, "Max{}PerAccount"),
    Limit("max_tres_pu", "MaxTRESPerUser", M.HELD, "QOSMax{}PerUser",
          "QOSMaxCpuPerUserLimit QOSMaxMemoryPerUser QOSMaxNodePerUserLimit"),
)  # fmt: skip
ASSOCIATION_LIMITS = (
    Limit("grp_submit_jobs", "GrpSubmitJobs", M.SUBMITTED, "AssocGrpSubmitJobsLimit"),
    Limit("max_submit_jobs", "MaxSubmitJobs", M.SUBMITTED, "AssocMaxSubmitJobLimit"),
    Limit("grp_jobs_accrue", "GrpJobsAccrue", M.ACCRUING),
    Limit("max_jobs_accrue", "MaxJobsAccrue", M.ACCRUING),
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
    Limit("max_tres_pn", "MaxTRESPerNode", M.SIZE_PER_NODE, "AssocMax{}PerNode",
          "AssocMaxCpuPerNode AssocMaxMemPerNode"),
)  # fmt: skip
_TRES_REASON_NAMES = {
    "cpu": "Cpu", "mem": "Memory", "node": "Node", "energy": "Energy", "billing": "Billing", "license": "License",
    "gres": "GRES", "bb": "BB",
}  # fmt: skip

UsageGroup = tuple[str, int, int | str | None]
"""Jobs that are counted together: ("association" or "qos", its ID, optional uid or account within a QOS).

`flurm.core.policy.quotas` adds further kinds.
"""


class AppliedLimit(NamedTuple):
    """An association or QOS limit as it applies to a job: an amount of one TRES.

    `group` identifies the jobs that are counted together, and `owner` describes the QOS or association that sets the
    limit.
    """

    limit: Limit
    tres: int
    amount: int
    group: UsageGroup
    owner: str
    reason: str


def usage_groups_of(key: LimitKey, qos: tuple[Qos, ...], lineage: tuple[Association, ...]) -> tuple[UsageGroup, ...]:
    """Return the groups of jobs in which a job is counted for limits.

    These are each QOS (as a whole, per user and per account), and the association and its ancestors in `lineage`.
    """
    scopes = None, key.user_id, key.account or ""
    return (
        *(("qos", row.id, scope) for row in qos for scope in scopes),
        *(("association", e.id, None) for e in lineage),
    )


def applicable_limits(
    registry: Registry, key: LimitKey, qos: tuple[Qos, ...], lineage: tuple[Association, ...]
) -> Iterator[AppliedLimit]:
    """Yield the QOS and association limits that apply to a job, in checking order."""
    resolved: set[tuple[str, int]] = set()
    scopes: dict[str, int | str] = {"_pu": key.user_id, "_pa": key.account or ""}
    for qos_row in qos:
        for limit, tres, amount in _unresolved_limits(QOS_LIMITS, qos_row.limits, resolved):
            resolved |= {(limit.name, tres), (limit.overrides, tres)}
            group = "qos", qos_row.id, scopes.get(limit.name[-3:])
            yield AppliedLimit(
                limit, tres, amount, group, f"QOS {qos_row.name}", limit_reason_name(registry, limit, tres)
            )
    factor: Any = next((qos_row.limits["limit_factor"] for qos_row in qos if qos_row.limits.get("limit_factor")), 1)
    for row in lineage:
        owner = f"user {row.user} in account {row.account}" if row.user else f"account {row.account}"
        for limit, tres, amount in _unresolved_limits(ASSOCIATION_LIMITS, row.limits, resolved):
            if is_per_association := limit.name.startswith("max_"):
                resolved.add((limit.name, tres))
            scaled = int(amount * factor) if "tres" in limit.name and "mins" not in limit.name else amount
            group = "association", (lineage[0] if is_per_association else row).id, None
            yield AppliedLimit(limit, tres, scaled, group, owner, limit_reason_name(registry, limit, tres))


def _unresolved_limits(
    rows: tuple[Limit, ...], limits: Limits, resolved: set[tuple[str, int]]
) -> Iterator[tuple[Limit, int, int]]:
    """Yield (limit, TRES ID, amount) for each limit in `rows` that a QOS or association sets.

    `resolved` has the (limit name, TRES ID) pairs to skip, because a setting of higher precedence exists.
    """
    for limit in [row for row in rows if row.name in limits] if limits else ():
        value = limits[limit.name]
        for tres, amount in sorted(value.items()) if isinstance(value, dict) else [(WALL, int(value))]:
            if (limit.name, tres) not in resolved:
                yield limit, tres, amount


def limit_reason_name(registry: Registry, limit: Limit, tres: int) -> str:
    """Return Slurm's pending reason name for a limit on a TRES."""
    if "{" not in limit.reason:
        return limit.reason
    irregular = dict(zip((CPU, MEMORY, NODE), limit.irregular_reasons.split(), strict=False))
    return irregular.get(tres) or limit.reason.format(
        _TRES_REASON_NAMES.get(tres_name_of(registry, tres).partition("/")[0], "Unknown")
    )


def reason_names(limit: Limit) -> dict[str, str]:
    """Return all pending reasons that a limit can cause, by the type of TRES, or under "" if it restricts none."""
    if "{" not in limit.reason:
        return {"": limit.reason} if limit.reason else {}
    names = {kind: limit.reason.format(name) for kind, name in (_TRES_REASON_NAMES | {"unknown": "Unknown"}).items()}
    return names | dict(zip(("cpu", "mem", "node"), limit.irregular_reasons.split(), strict=False))


def tres_name_of(registry: Registry, tres: int) -> str:
    """Return the name of a TRES ID, such as `cpu`, or "" for the pseudo-TRES of wall-clock time."""
    return next((row.name for row in registry.tres.values() if row.id == tres), "")
