"""`scontrol show assoc_mgr`: the controller's users, associations and QOS, each limit with what is used of it.

`4(1)` is a limit of 4 of which 1 is used; N stands for none.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from flurm.client.accounting.asking import parts
from flurm.client.accounting.table import named
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.preemption import preempt_text
from flurm.client.texts import or_null
from flurm.core.records.case import lowered
from flurm.core.records.registry import LEVELS
from protocol import messages as wire
from protocol.constants import INFINITE, INFINITE64, NO_VAL, AssocMgrFlag, MessageType

__all__ = ["show"]

_LISTS = {"accounts": "acct_list", "flags": "flags", "qos": "qos_list", "users": "user_list"}
_FLAGS = {"assoc": AssocMgrFlag.ASSOC, "qos": AssocMgrFlag.QOS, "users": AssocMgrFlag.USERS}


def show(words: list[str], controller: Controller, *, one_line: bool) -> int:
    """Print those that `users=`, `accounts=`, `qos=` and `flags=` name."""
    try:
        request = _request(words)
        told = controller.fetch(wire.AssocMgrInfoResponse, MessageType.REQUEST_ASSOC_MGR_INFO, request)
    except (Refused, ValueError) as error:
        raise CommandError(f"scontrol: error: {error}") from error
    text, gap = _Text(told.tres_names, one_line), "" if one_line else "\n"
    print("Current Association Manager state")
    for flag, title, name, records in (
        (AssocMgrFlag.USERS, "User", "users", [_user(each) for each in told.user_list]),
        (AssocMgrFlag.ASSOC, "Association", "associations", [text.association(each) for each in told.assoc_list]),
        (AssocMgrFlag.QOS, "QOS", "QOS", [text.qos(each) for each in told.qos_list]),
    ):
        if request.flags & flag:
            heading = f"{title} Records" if records else f"No {name} currently cached in Slurm."
            print(f"{gap}{heading}{gap}", *records, sep="\n")
    return 0


def _request(words: list[str]) -> wire.AssocMgrInfoRequest:
    said: dict[str, Any] = {}
    for key, _, value in (word.partition("=") for word in words):
        if not parts(value):
            raise ValueError(f"No value given for option {key}")
        said.setdefault(named(key, _LISTS, "option"), []).extend(parts(lowered(value)))
    flags = sum({named(each, _FLAGS, "flag") for each in said.pop("flags", _FLAGS)})
    return wire.AssocMgrInfoRequest(flags=flags, **said)


def _user(user: wire.DbUser) -> str:
    return (
        f"UserName={user.name}({user.uid}) DefAccount={or_null(user.default_acct)} "
        f"DefWckey={or_null(user.default_wckey)} AdminLevel={LEVELS.get(user.admin_level, 'Not Set')}"
    )


def _of(limit: int, used: object) -> str:
    return f"{'N' if limit in (INFINITE, INFINITE64) else limit}({used})"


def _limit(limit: int, used: int | None = None) -> str:
    """Nothing where there is none."""
    return "" if limit == INFINITE else str(limit) if used is None else _of(limit, used)


def _number(text: str | None) -> float:
    return float(text or 0)


class _Text:
    """Records over several lines, or on one."""

    def __init__(self, tres_names: Sequence[str | None], one_line: bool) -> None:
        self._names, self._one_line = tres_names, one_line

    def association(self, told: wire.DbAssocWithUsage) -> str:
        its, used = told.assoc, told.usage
        user = f"{its.user}({its.uid})" if its.user else ""
        parent = f"{its.parent_acct}({its.parent_id})" if its.parent_acct else ""
        usages = f"{_number(used.usage_raw):.2f}/{min(1, _number(used.usage_norm)):.2f}/{_number(used.usage_efctv):.2f}"
        return self._joined(
            f"ClusterName={its.cluster} Account={its.acct} UserName={user} Partition={its.partition or ''} "
            f"Priority={its.priority} ID={its.id}",
            f"SharesRaw/Norm/Level/Factor={its.shares_raw}/{used.shares_norm:.2f}/"
            f"{1 if used.level_shares == NO_VAL else used.level_shares}/{used.fs_factor:.2f}",
            f"UsageRaw/Norm/Efctv={usages}",
            f"ParentAccount={parent} Lft={its.lft} DefAssoc={'Yes' if its.is_def else 'No'}",
            f"GrpJobs={_of(its.grp_jobs, used.used_jobs)} GrpJobsAccrue={_of(its.grp_jobs_accrue, used.accrue_cnt)}",
            f"GrpSubmitJobs={_of(its.grp_submit_jobs, used.used_submit_jobs)} {self._wall(its, used)}",
            *self._group(told),
            f"MaxJobs={_limit(its.max_jobs, used.used_jobs)} "
            f"MaxJobsAccrue={_limit(its.max_jobs_accrue, used.accrue_cnt)} "
            f"MaxSubmitJobs={_limit(its.max_submit_jobs, used.used_submit_jobs)} MaxWallPJ={_limit(its.max_wall_pj)}",
            f"MaxTRESPJ={self._limits(told.max_tres_ctld)}",
            f"MaxTRESPN={self._limits(told.max_tres_pn_ctld)}",
            f"MaxTRESMinsPJ={self._limits(told.max_tres_mins_ctld)}",
            f"MinPrioThresh={_limit(its.min_prio_thresh)}",
        )

    def qos(self, told: wire.DbQosWithUsage) -> str:
        its, used = told.qos, told.usage
        return self._joined(
            f"QOS={its.name}({its.id})",
            f"UsageRaw={_number(used.usage_raw):f}",
            f"GrpJobs={_of(its.grp_jobs, used.grp_used_jobs)} "
            f"GrpJobsAccrue={_of(its.grp_jobs_accrue, used.accrue_cnt)} "
            f"GrpSubmitJobs={_of(its.grp_submit_jobs, used.grp_used_submit_jobs)} {self._wall(its, used)}",
            *self._group(told),
            f"MaxWallPJ={_limit(its.max_wall_pj)}",
            f"MaxTRESPJ={self._limits(told.max_tres_pj_ctld)}",
            f"MaxTRESPN={self._limits(told.max_tres_pn_ctld)}",
            f"MaxTRESMinsPJ={self._limits(told.max_tres_mins_pj_ctld)}",
            f"MinPrioThresh={_limit(its.min_prio_thresh)} ",
            f"MinTRESPJ={self._limits(told.min_tres_pj_ctld)}",
            f"PreemptMode={preempt_text(its.preempt_mode)}",
            f"Priority={its.priority}" if its.priority < NO_VAL else "Priority=NONE",
            *self._members(told, "Account", "pa", used.acct_limit_list or ()),
            *self._members(told, "User", "pu", used.user_limit_list or ()),
        )

    def _members(self, told: Any, kind: str, per: str, members: Sequence[wire.DbUsedLimits]) -> Iterator[str]:
        """What each account or user has of the limits that a QOS has for each."""
        if self._one_line:
            yield f"{kind} Limits=" + ("" if members else f"No {kind}s")
        else:
            yield f"{kind} Limits" + ("" if members else f"\n        No {kind}s")
        for each in members:
            counts = (
                ("Jobs", "jobs", each.jobs),
                ("JobsAccrue", "jobs_accrue", each.accrue_cnt),
                ("SubmitJobs", "submit_jobs", each.submit_jobs),
            )
            jobs = " ".join(f"Max{a}{per.upper()}={_of(getattr(told.qos, f'max_{b}_{per}'), n)}" for a, b, n in counts)
            tres = f"MaxTRES{per.upper()}={self._used(getattr(told, f'max_tres_{per}_ctld'), each.tres)}"
            who = each.acct if kind == "Account" else each.uid
            yield from [f"{who}={{{jobs} {tres}}}"] if self._one_line else (f"  {who}", f"    {jobs}", f"    {tres}")

    def _group(self, told: wire.DbAssocWithUsage | wire.DbQosWithUsage) -> Iterator[str]:
        used = told.usage
        yield f"GrpTRES={self._used(told.grp_tres_ctld, used.grp_used_tres)}"
        so_far = [int(_number(seconds)) // 60 for seconds in used.usage_tres_raw]
        yield f"GrpTRESMins={self._used(told.grp_tres_mins_ctld, so_far)}"
        to_come = [seconds // 60 for seconds in used.grp_used_tres_run_secs]
        yield f"GrpTRESRunMins={self._used(told.grp_tres_run_mins_ctld, to_come)}"

    def _wall(self, its: Any, used: Any) -> str:
        return f"GrpWall={_of(its.grp_wall, f'{used.grp_used_wall / 60:.2f}')}"

    def _used(self, limits: Sequence[int], used: Sequence[int]) -> str:
        return ",".join(f"{name}={_of(limit, n)}" for name, limit, n in zip(self._names, limits, used, strict=False))

    def _limits(self, limits: Sequence[int]) -> str:
        return ",".join(f"{name}={n}" for name, n in zip(self._names, limits, strict=False) if n != INFINITE64)

    def _joined(self, *lines: str) -> str:
        return (" " if self._one_line else "\n    ").join(lines)
