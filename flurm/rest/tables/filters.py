"""Tables that convert /slurmdb query parameters into filters for the accounting service.

Some parameters have different names in different API versions. Every version accepts all names.
"""

from collections.abc import Callable, Iterator
from typing import Any

from flurm.rest.codecs import BOOL, GROUP, PAST_TIME, TEXT, TEXTS, U32, USER, ValueCodec, read_csv, read_int
from flurm.rest.record_codec import RecordCodec, Row
from flurm.rest.request_context import RequestContext
from flurm.rest.tables import enums
from flurm.rest.tables.common import parse_job_selector, resolve_qos_id
from protocol import messages as wire
from protocol.constants import JobReason, JobState
from protocol.dbd_constants import AccountFlag, AssocCondFlag, DbJobFlag, JobCondFlag, QosCondFlag

__all__ = ["ACCOUNTS", "ASSOCIATIONS", "CLUSTERS", "INSTANCES", "JOBS", "QOS", "USERS", "WCKEYS"]

_NAMES = TEXTS._replace(read=lambda data, _: read_csv(data) or None)
"""An empty value such as `account=` does not filter, like a blank form field."""
_NAMES_OR_EMPTY = TEXTS._replace(read=lambda data, _: read_csv(data) or [""])
"""An empty value such as `user=` selects the associations without a user."""


def _list_of(read: Callable[[Any, RequestContext], Any]) -> ValueCodec:
    """Return a codec that applies `read` to each item of a comma-separated list. An empty list is None."""
    return TEXTS._replace(read=lambda data, context: [read(text, context) for text in read_csv(data)] or None)


def _id_list(read: Callable[[Any, RequestContext], int]) -> ValueCodec:
    """Return a codec that converts each list item to a number with `read` and stores it as a string."""
    return _list_of(lambda text, context: str(int(read(text, context))))


def _flag_rows(names: str, flag: int, field: str = "") -> Iterator[Row]:
    """Define boolean /slurmdb query parameters that each set `flag` in the accounting filter.

    `names` is comma-separated. `field` is the attribute that older Slurm releases use instead of the flag.
    """

    def set_flag(cond: Any, enabled: int) -> None:
        """Set the filter's flag if enabled, and the equivalent field of older releases."""
        cond.flags |= flag * enabled
        if field:
            setattr(cond, field, enabled)

    return (Row(name, BOOL, put=set_flag) for name in names.split(","))


def _db_flag_row(key: str, flag: int) -> Row:
    """Define a boolean query parameter that filters accounting jobs by a bit of `db_flags`.

    The bits record facts such as the scheduler that started the job.
    """

    def set_flag(cond: wire.DbJobCond, enabled: int) -> None:
        """Add the bit to the filter's `db_flags` and clear NOTSET, if enabled."""
        if enabled:
            cond.db_flags = cond.db_flags & ~DbJobFlag.NOTSET | flag

    return Row(key, BOOL, put=set_flag)


def _read_job_state(text: str, context: RequestContext) -> int:
    """Parse a job state in a REST query, given by name or number. Raises ValueError if unknown."""
    return int(text) if text.isdecimal() and int(text) <= max(JobState) else enums.JOB_STATE.read(text, context)


def _read_job_reason(text: str, context: RequestContext) -> int:
    """Parse a job reason such as Resources, given by name or number. Raises ValueError if unknown."""
    reason = next((member for member in JobReason if text.lower() in (member.text.lower(), str(member.value))), None)
    if reason is None:
        raise ValueError("expected a reason such as Resources")
    return reason


def _set_no_truncate(cond: wire.DbJobCond, enabled: int) -> None:
    """Set or clear the accounting filter's NO_TRUNC flag, which keeps job times from being truncated."""
    cond.flags = cond.flags & ~JobCondFlag.NO_TRUNC | JobCondFlag.NO_TRUNC * enabled


def _set_submit_time(cond: wire.DbJobCond, since_s: int) -> None:
    """Start the accounting filter's time window at `since_s`, and disable the default window."""
    cond.usage_start = since_s
    cond.flags |= JobCondFlag.NO_DEFAULT_USAGE


_EXIT_CODE = U32._replace(read=lambda data, _: read_int(data or 0, 0, 0xFF) << 8)
"""Accounting stores the exit code as a wait status."""
_USAGE = Row("usage_end", PAST_TIME), Row("usage_start", PAST_TIME)

JOBS = RecordCodec(
    "job_condition",
    Row("account", _NAMES, "acct_list"),
    Row("association", _id_list(U32.read), "associd_list"),
    Row("cluster", _NAMES, "cluster_list"),
    Row("constraints", _NAMES, "constraint_list"),
    *(Row(f"{what}_{end}", U32) for what in ("cpus", "nodes", "timelimit") for end in ("min", "max")),
    _db_flag_row("scheduler_unset", DbJobFlag.NOTSET),
    _db_flag_row("scheduled_on_submit", DbJobFlag.SUBMIT),
    _db_flag_row("scheduled_by_main", DbJobFlag.SCHED),
    _db_flag_row("scheduled_by_backfill", DbJobFlag.BACKFILL),
    _db_flag_row("job_started", DbJobFlag.START_R),
    _db_flag_row("job_altered", DbJobFlag.ALTERED),
    Row("exit_code", _EXIT_CODE, "exitcode"),
    *_flag_rows("show_duplicates", JobCondFlag.DUP),
    *_flag_rows("skip_steps", JobCondFlag.NO_STEP),
    Row("disable_truncate_usage_time", BOOL, put=_set_no_truncate),
    *_flag_rows("whole_hetjob", JobCondFlag.WHOLE_HETJOB),
    *_flag_rows("disable_whole_hetjob", JobCondFlag.NO_WHOLE_HETJOB),
    *_flag_rows("disable_wait_for_result", JobCondFlag.NO_WAIT),
    *_flag_rows("usage_time_as_submit_time", JobCondFlag.NO_DEFAULT_USAGE),
    *_flag_rows("show_batch_script", JobCondFlag.SCRIPT),
    *_flag_rows("show_job_environment", JobCondFlag.ENV),
    Row("groups", _id_list(GROUP.read), "groupid_list"),
    Row("job_name", _NAMES, "jobname_list"),
    Row("partition", _NAMES, "partition_list"),
    Row("qos", _id_list(resolve_qos_id), "qos_list"),
    Row("reason", _id_list(_read_job_reason), "reason_list"),
    Row("reservation", _NAMES, "resv_list"),
    Row("reservation_id", _id_list(U32.read), "resvid_list"),
    Row("state", _id_list(_read_job_state), "state_list"),
    Row("step", _list_of(parse_job_selector), "step_list"),
    Row("end_time", PAST_TIME, "usage_end"),
    Row("submit_time", PAST_TIME, put=_set_submit_time),
    Row("start_time", PAST_TIME, "usage_start"),
    Row("node", TEXT, "used_nodes"),
    Row("users", _id_list(USER.read), "userid_list"),
    Row("wckey", _NAMES, "wckey_list"),
    factory=lambda: wire.DbJobCond(flags=JobCondFlag.DUP | JobCondFlag.NO_TRUNC),
)
ACCOUNTS = RecordCodec(
    "account_condition",
    Row("description", _NAMES, "description_list"),
    *_flag_rows("DELETED,with_deleted", AccountFlag.DELETED, "with_deleted"),
    *_flag_rows("WithAssociations,with_assocs", AccountFlag.WASSOC, "with_assocs"),
    *_flag_rows("WithCoordinators,with_coords", AccountFlag.WCOORD, "with_coords"),
    factory=wire.DbAccountCond,
)


def _reject_without_defaults(cond: wire.DbUserCond, enabled: int) -> None:
    """Raise ValueError if the unsupported `without_defaults` filter is enabled."""
    if enabled:
        raise ValueError("FLURM does not support this filter for users")


USERS = RecordCodec(
    "user_condition",
    Row("admin_level", enums.ADMIN_LEVEL),
    Row("default_account", _NAMES, "def_acct_list"),
    Row("default_wckey", _NAMES, "def_wckey_list"),
    *(Row(f"with_{what}", BOOL) for what in ("assocs", "coords", "deleted", "wckeys")),
    Row("without_defaults", BOOL, put=_reject_without_defaults),
    factory=lambda: wire.DbUserCond(with_coords=1),
)
ASSOCIATIONS = RecordCodec(
    "assoc_condition",
    Row("account", _NAMES, "acct_list"),
    Row("cluster", _NAMES, "cluster_list"),
    Row("default_qos", _id_list(resolve_qos_id), "def_qos_id_list"),
    *_flag_rows("Include deleted associations,with_deleted", AssocCondFlag.WITH_DELETED, "with_deleted"),
    *_flag_rows("Include usage,with_usage", AssocCondFlag.WITH_USAGE, "with_usage"),
    *_flag_rows("Filter to only defaults,only_defaults", AssocCondFlag.ONLY_DEFS, "only_defs"),
    *_flag_rows("Include the raw QOS or delta_qos,with_raw_qos", AssocCondFlag.RAW_QOS, "with_raw_qos"),
    *_flag_rows("Include sub acct information,with_sub_accts", AssocCondFlag.SUB_ACCTS, "with_sub_accts"),
    *_flag_rows("Exclude parent id/name,without_parent_info", AssocCondFlag.WOPI, "without_parent_info"),
    *_flag_rows("Exclude limits from parents,without_parent_limits", AssocCondFlag.WOPL, "without_parent_limits"),
    Row("id", _id_list(U32.read), "id_list"),
    Row("parent_account", _NAMES, "parent_acct_list"),
    Row("partition", _NAMES_OR_EMPTY, "partition_list"),
    Row("qos", _id_list(resolve_qos_id), "qos_list"),
    *_USAGE,
    Row("user", _NAMES_OR_EMPTY, "user_list"),
    factory=wire.DbAssocCond,
)
QOS = RecordCodec(
    "qos_condition",
    Row("description", _NAMES, "description_list"),
    *_flag_rows("Include deleted QOS,with_deleted", QosCondFlag.WITH_DELETED, "with_deleted"),
    Row("id", _NAMES, "id_list"),
    Row("name", _NAMES, "name_list"),
    Row("preempt_mode", enums.QOS_PREEMPTION),
    factory=wire.DbQosCond,
)
CLUSTERS = RecordCodec(
    "cluster_condition",
    Row("cluster", _NAMES, "cluster_list"),
    *_USAGE,
    Row("with_deleted", BOOL),
    Row("with_usage", BOOL),
    factory=wire.DbClusterCond,
)
WCKEYS = RecordCodec(
    "wckey_condition",
    Row("cluster", _NAMES, "cluster_list"),
    Row("id", _NAMES, "id_list"),
    Row("name", _NAMES, "name_list"),
    Row("only_defaults", BOOL, "only_defs"),
    *_USAGE,
    Row("user", _NAMES, "user_list"),
    Row("with_usage", BOOL),
    Row("with_deleted", BOOL),
    factory=wire.DbWckeyCond,
)
INSTANCES = RecordCodec(
    "instance_condition",
    *(Row(key, _NAMES, f"{key}_list") for key in ("cluster", "extra", "instance_id", "instance_type")),
    Row("node_list", TEXT),
    Row("time_end", PAST_TIME),
    Row("time_start", PAST_TIME),
    factory=wire.DbInstanceCond,
)
