"""`scontrol show assoc_mgr`: the controller's users, associations and QOS with their limits and usage.

`4(1)` is a limit of 4 of which 1 is used. `N` means no limit.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from flurm.client.accounting.connection import split_commas
from flurm.client.accounting.table import match_keyword
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.formatting import or_null
from flurm.client.preempt_mode import format_preempt_mode
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ADMIN_LEVELS
from protocol import messages as wire
from protocol.constants import INFINITE, INFINITE64, NO_VAL, AssocMgrFlag, MessageType

_LISTS = {"accounts": "acct_list", "flags": "flags", "qos": "qos_list", "users": "user_list"}
_FLAGS = {"assoc": AssocMgrFlag.ASSOC, "qos": AssocMgrFlag.QOS, "users": AssocMgrFlag.USERS}


def show(args: list[str], controller: ControllerClient, *, one_line: bool) -> int:
    """Run `scontrol show assoc_mgr`: print the controller's users, associations and QOS; return 0.

    `users=`, `accounts=`, `qos=` and `flags=` in `args` select the records.
    """
    try:
        request = _parse_request(args)
        response = controller.fetch(wire.AssocMgrInfoResponse, MessageType.REQUEST_ASSOC_MGR_INFO, request)
    except (RpcError, ValueError) as error:
        raise CommandError(f"scontrol: error: {error}") from error
    formatter, gap = _AssocMgrFormatter(response.tres_names, one_line), "" if one_line else "\n"
    print("Current Association Manager state")
    for flag, title, name, records in (
        (AssocMgrFlag.USERS, "User", "users", [_format_user(entry) for entry in response.user_list]),
        (
            AssocMgrFlag.ASSOC,
            "Association",
            "associations",
            [formatter.format_association(entry) for entry in response.assoc_list],
        ),
        (AssocMgrFlag.QOS, "QOS", "QOS", [formatter.format_qos(entry) for entry in response.qos_list]),
    ):
        if request.flags & flag:
            heading = f"{title} Records" if records else f"No {name} currently cached in Slurm."
            print(f"{gap}{heading}{gap}", *records, sep="\n")
    return 0


def _parse_request(args: list[str]) -> wire.AssocMgrInfoRequest:
    """Parse the `users=`, `accounts=`, `qos=` and `flags=` filters of `scontrol show assoc_mgr`.

    Raises ValueError.
    """
    filters: dict[str, Any] = {}
    for key, _, value in (arg.partition("=") for arg in args):
        if not split_commas(value):
            raise ValueError(f"No value given for option {key}")
        filters.setdefault(match_keyword(key, _LISTS, "option"), []).extend(split_commas(ascii_lower(value)))
    flags = sum({match_keyword(entry, _FLAGS, "flag") for entry in filters.pop("flags", _FLAGS)})
    return wire.AssocMgrInfoRequest(flags=flags, **filters)


def _format_user(user: wire.DbUser) -> str:
    """Format a user's line of `scontrol show assoc_mgr`."""
    return (
        f"UserName={user.name}({user.uid}) DefAccount={or_null(user.default_acct)} "
        f"DefWckey={or_null(user.default_wckey)} AdminLevel={ADMIN_LEVELS.get(user.admin_level, 'Not Set')}"
    )


def _with_usage(limit: int, used: object) -> str:
    """Format `limit(used)`, with `N` for no limit."""
    return f"{'N' if limit in (INFINITE, INFINITE64) else limit}({used})"


def _limit(limit: int, used: int | None = None) -> str:
    """Format a limit and its usage, if given, or return "" if there is no limit."""
    return "" if limit == INFINITE else str(limit) if used is None else _with_usage(limit, used)


def _to_float(text: str | None) -> float:
    """Parse a number that was sent as text, treating a missing value as 0."""
    return float(text or 0)


class _AssocMgrFormatter:
    """A formatter of association and QOS records for `scontrol show assoc_mgr`."""

    def __init__(self, tres_names: Sequence[str | None], one_line: bool) -> None:
        """Store the TRES names, in the order of the records' per-TRES arrays, and the --oneliner choice."""
        self._tres_names, self._one_line = tres_names, one_line

    def format_association(self, record: wire.DbAssocWithUsage) -> str:
        """Format an association's shares, limits and usage for `scontrol show assoc_mgr`."""
        assoc, used = record.assoc, record.usage
        user = f"{assoc.user}({assoc.uid})" if assoc.user else ""
        parent = f"{assoc.parent_acct}({assoc.parent_id})" if assoc.parent_acct else ""
        usages = (
            f"{_to_float(used.usage_raw):.2f}/{min(1, _to_float(used.usage_norm)):.2f}/"
            f"{_to_float(used.usage_efctv):.2f}"
        )
        return self._join_lines(
            f"ClusterName={assoc.cluster} Account={assoc.acct} UserName={user} Partition={assoc.partition or ''} "
            f"Priority={assoc.priority} ID={assoc.id}",
            f"SharesRaw/Norm/Level/Factor={assoc.shares_raw}/{used.shares_norm:.2f}/"
            f"{1 if used.level_shares == NO_VAL else used.level_shares}/{used.fs_factor:.2f}",
            f"UsageRaw/Norm/Efctv={usages}",
            f"ParentAccount={parent} Lft={assoc.lft} DefAssoc={'Yes' if assoc.is_def else 'No'}",
            f"GrpJobs={_with_usage(assoc.grp_jobs, used.used_jobs)} "
            f"GrpJobsAccrue={_with_usage(assoc.grp_jobs_accrue, used.accrue_cnt)}",
            f"GrpSubmitJobs={_with_usage(assoc.grp_submit_jobs, used.used_submit_jobs)} {self._grp_wall(assoc, used)}",
            *self._group_tres_lines(record),
            f"MaxJobs={_limit(assoc.max_jobs, used.used_jobs)} "
            f"MaxJobsAccrue={_limit(assoc.max_jobs_accrue, used.accrue_cnt)} "
            f"MaxSubmitJobs={_limit(assoc.max_submit_jobs, used.used_submit_jobs)} "
            f"MaxWallPJ={_limit(assoc.max_wall_pj)}",
            f"MaxTRESPJ={self._format_tres_limits(record.max_tres_ctld)}",
            f"MaxTRESPN={self._format_tres_limits(record.max_tres_pn_ctld)}",
            f"MaxTRESMinsPJ={self._format_tres_limits(record.max_tres_mins_ctld)}",
            f"MinPrioThresh={_limit(assoc.min_prio_thresh)}",
        )

    def format_qos(self, record: wire.DbQosWithUsage) -> str:
        """Format a QOS's limits and usage, also per account and user, for `scontrol show assoc_mgr`."""
        qos, used = record.qos, record.usage
        return self._join_lines(
            f"QOS={qos.name}({qos.id})",
            f"UsageRaw={_to_float(used.usage_raw):f}",
            f"GrpJobs={_with_usage(qos.grp_jobs, used.grp_used_jobs)} "
            f"GrpJobsAccrue={_with_usage(qos.grp_jobs_accrue, used.accrue_cnt)} "
            f"GrpSubmitJobs={_with_usage(qos.grp_submit_jobs, used.grp_used_submit_jobs)} {self._grp_wall(qos, used)}",
            *self._group_tres_lines(record),
            f"MaxWallPJ={_limit(qos.max_wall_pj)}",
            f"MaxTRESPJ={self._format_tres_limits(record.max_tres_pj_ctld)}",
            f"MaxTRESPN={self._format_tres_limits(record.max_tres_pn_ctld)}",
            f"MaxTRESMinsPJ={self._format_tres_limits(record.max_tres_mins_pj_ctld)}",
            f"MinPrioThresh={_limit(qos.min_prio_thresh)} ",
            f"MinTRESPJ={self._format_tres_limits(record.min_tres_pj_ctld)}",
            f"PreemptMode={format_preempt_mode(qos.preempt_mode)}",
            f"Priority={qos.priority}" if qos.priority < NO_VAL else "Priority=NONE",
            *self._member_limit_lines(record, "Account", "pa", used.acct_limit_list or ()),
            *self._member_limit_lines(record, "User", "pu", used.user_limit_list or ()),
        )

    def _member_limit_lines(
        self, record: Any, kind: str, per: str, members: Sequence[wire.DbUsedLimits]
    ) -> Iterator[str]:
        """Yield each account's or user's usage of a QOS's per-account ("pa") or per-user ("pu") limits."""
        if self._one_line:
            yield f"{kind} Limits=" + ("" if members else f"No {kind}s")
        else:
            yield f"{kind} Limits" + ("" if members else f"\n        No {kind}s")
        for entry in members:
            counts = (
                ("Jobs", "jobs", entry.jobs),
                ("JobsAccrue", "jobs_accrue", entry.accrue_cnt),
                ("SubmitJobs", "submit_jobs", entry.submit_jobs),
            )
            jobs = " ".join(
                f"Max{a}{per.upper()}={_with_usage(getattr(record.qos, f'max_{b}_{per}'), n)}" for a, b, n in counts
            )
            tres = (
                f"MaxTRES{per.upper()}={self._format_tres_usage(getattr(record, f'max_tres_{per}_ctld'), entry.tres)}"
            )
            name = entry.acct if kind == "Account" else entry.uid
            yield from [f"{name}={{{jobs} {tres}}}"] if self._one_line else (f"  {name}", f"    {jobs}", f"    {tres}")

    def _group_tres_lines(self, record: wire.DbAssocWithUsage | wire.DbQosWithUsage) -> Iterator[str]:
        """Yield the GrpTRES, GrpTRESMins and GrpTRESRunMins lines, each with limits and usage."""
        used = record.usage
        yield f"GrpTRES={self._format_tres_usage(record.grp_tres_ctld, used.grp_used_tres)}"
        used_minutes = [int(_to_float(seconds)) // 60 for seconds in used.usage_tres_raw]
        yield f"GrpTRESMins={self._format_tres_usage(record.grp_tres_mins_ctld, used_minutes)}"
        remaining_minutes = [seconds // 60 for seconds in used.grp_used_tres_run_secs]
        yield f"GrpTRESRunMins={self._format_tres_usage(record.grp_tres_run_mins_ctld, remaining_minutes)}"

    def _grp_wall(self, limits: Any, used: Any) -> str:
        """Format the GrpWall limit and its usage."""
        return f"GrpWall={_with_usage(limits.grp_wall, f'{used.grp_used_wall / 60:.2f}')}"

    def _format_tres_usage(self, limits: Sequence[int], used: Sequence[int]) -> str:
        """Format every TRES as `name=limit(used)`, with `N` for no limit."""
        return ",".join(
            f"{name}={_with_usage(limit, n)}" for name, limit, n in zip(self._tres_names, limits, used, strict=False)
        )

    def _format_tres_limits(self, limits: Sequence[int]) -> str:
        """Format each TRES that has a limit as `name=limit`."""
        return ",".join(f"{name}={n}" for name, n in zip(self._tres_names, limits, strict=False) if n != INFINITE64)

    def _join_lines(self, *lines: str) -> str:
        """Join a record's lines, indented below the first, or with spaces for --oneliner."""
        return (" " if self._one_line else "\n    ").join(lines)
