"""Queries of /slurmdb, as the filters that the keeper of accounts is sent.

Versions differ in what they call the same wish; each name is taken in all of them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from flurm.rest.kinds import BOOL, GROUP, PAST, TEXT, TEXTS, U32, USER, Value, texts_of, whole
from flurm.rest.scene import Scene
from flurm.rest.shapes import Row, Shape
from flurm.rest.tables import words
from flurm.rest.tables.common import job_named, qos_id
from protocol import messages as wire
from protocol.constants import JobReason, JobState
from protocol.dbd_constants import AccountFlag, AssocCondFlag, DbJobFlag, JobCondFlag, QosCondFlag

__all__ = ["ACCOUNTS", "ASSOCIATIONS", "CLUSTERS", "INSTANCES", "JOBS", "QOS", "USERS", "WCKEYS"]

_NAMES = TEXTS._replace(read=lambda given, _: texts_of(given) or None)
"""`account=` leaves it open, as a form does with a field that is blank."""
_NAMES_OR_NONE = TEXTS._replace(read=lambda given, _: texts_of(given) or [""])
"""`user=` means the associations that have none."""


def _each(read: Callable[[Any, Scene], Any]) -> Value:
    return TEXTS._replace(read=lambda given, scene: [read(word, scene) for word in texts_of(given)] or None)


def _numbers(read: Callable[[Any, Scene], int]) -> Value:
    return _each(lambda word, scene: str(int(read(word, scene))))


def _wish(names: str, flag: int, field: str = "") -> Iterator[Row]:
    """What newer releases have as a flag, and older ones as a field. `names` have commas between."""

    def put(cond: Any, is_wished: int) -> None:
        cond.flags |= flag * is_wished
        if field:
            setattr(cond, field, is_wished)

    return (Row(name, BOOL, put=put) for name in names.split(","))


def _started(key: str, flag: int) -> Row:
    def put(cond: wire.DbJobCond, is_wished: int) -> None:
        if is_wished:
            cond.db_flags = cond.db_flags & ~DbJobFlag.NOTSET | flag

    return Row(key, BOOL, put=put)


def _state(word: str, scene: Scene) -> int:
    return int(word) if word.isdecimal() and int(word) <= max(JobState) else words.JOB_STATE.read(word, scene)


def _reason(word: str, scene: Scene) -> int:
    found = next((each for each in JobReason if word.lower() in (each.text.lower(), str(each.value))), None)
    if found is None:
        raise ValueError("expected a reason such as Resources")
    return found


def _put_not_truncated(cond: wire.DbJobCond, is_wished: int) -> None:
    cond.flags = cond.flags & ~JobCondFlag.NO_TRUNC | JobCondFlag.NO_TRUNC * is_wished


def _put_submit_time(cond: wire.DbJobCond, since_s: int) -> None:
    cond.usage_start = since_s
    cond.flags |= JobCondFlag.NO_DEFAULT_USAGE


_EXIT_CODE = U32._replace(read=lambda given, _: whole(given or 0, 0, 0xFF) << 8)
"""The history has it as a wait status."""
_USAGE = Row("usage_end", PAST), Row("usage_start", PAST)

JOBS = Shape(
    "job_condition",
    Row("account", _NAMES, "acct_list"),
    Row("association", _numbers(U32.read), "associd_list"),
    Row("cluster", _NAMES, "cluster_list"),
    Row("constraints", _NAMES, "constraint_list"),
    *(Row(f"{what}_{end}", U32) for what in ("cpus", "nodes", "timelimit") for end in ("min", "max")),
    _started("scheduler_unset", DbJobFlag.NOTSET),
    _started("scheduled_on_submit", DbJobFlag.SUBMIT),
    _started("scheduled_by_main", DbJobFlag.SCHED),
    _started("scheduled_by_backfill", DbJobFlag.BACKFILL),
    _started("job_started", DbJobFlag.START_R),
    _started("job_altered", DbJobFlag.ALTERED),
    Row("exit_code", _EXIT_CODE, "exitcode"),
    *_wish("show_duplicates", JobCondFlag.DUP),
    *_wish("skip_steps", JobCondFlag.NO_STEP),
    Row("disable_truncate_usage_time", BOOL, put=_put_not_truncated),
    *_wish("whole_hetjob", JobCondFlag.WHOLE_HETJOB),
    *_wish("disable_whole_hetjob", JobCondFlag.NO_WHOLE_HETJOB),
    *_wish("disable_wait_for_result", JobCondFlag.NO_WAIT),
    *_wish("usage_time_as_submit_time", JobCondFlag.NO_DEFAULT_USAGE),
    *_wish("show_batch_script", JobCondFlag.SCRIPT),
    *_wish("show_job_environment", JobCondFlag.ENV),
    Row("groups", _numbers(GROUP.read), "groupid_list"),
    Row("job_name", _NAMES, "jobname_list"),
    Row("partition", _NAMES, "partition_list"),
    Row("qos", _numbers(qos_id), "qos_list"),
    Row("reason", _numbers(_reason), "reason_list"),
    Row("reservation", _NAMES, "resv_list"),
    Row("reservation_id", _numbers(U32.read), "resvid_list"),
    Row("state", _numbers(_state), "state_list"),
    Row("step", _each(job_named), "step_list"),
    Row("end_time", PAST, "usage_end"),
    Row("submit_time", PAST, put=_put_submit_time),
    Row("start_time", PAST, "usage_start"),
    Row("node", TEXT, "used_nodes"),
    Row("users", _numbers(USER.read), "userid_list"),
    Row("wckey", _NAMES, "wckey_list"),
    make=lambda: wire.DbJobCond(flags=JobCondFlag.DUP | JobCondFlag.NO_TRUNC),
)
ACCOUNTS = Shape(
    "account_condition",
    Row("description", _NAMES, "description_list"),
    *_wish("DELETED,with_deleted", AccountFlag.DELETED, "with_deleted"),
    *_wish("WithAssociations,with_assocs", AccountFlag.WASSOC, "with_assocs"),
    *_wish("WithCoordinators,with_coords", AccountFlag.WCOORD, "with_coords"),
    make=wire.DbAccountCond,
)


def _put_without_defaults(cond: wire.DbUserCond, is_wished: int) -> None:
    if is_wished:
        raise ValueError("FLURM does not support this filter for users")


USERS = Shape(
    "user_condition",
    Row("admin_level", words.ADMIN_LEVEL),
    Row("default_account", _NAMES, "def_acct_list"),
    Row("default_wckey", _NAMES, "def_wckey_list"),
    *(Row(f"with_{what}", BOOL) for what in ("assocs", "coords", "deleted", "wckeys")),
    Row("without_defaults", BOOL, put=_put_without_defaults),
    make=lambda: wire.DbUserCond(with_coords=1),
)
ASSOCIATIONS = Shape(
    "assoc_condition",
    Row("account", _NAMES, "acct_list"),
    Row("cluster", _NAMES, "cluster_list"),
    Row("default_qos", _numbers(qos_id), "def_qos_id_list"),
    *_wish("Include deleted associations,with_deleted", AssocCondFlag.WITH_DELETED, "with_deleted"),
    *_wish("Include usage,with_usage", AssocCondFlag.WITH_USAGE, "with_usage"),
    *_wish("Filter to only defaults,only_defaults", AssocCondFlag.ONLY_DEFS, "only_defs"),
    *_wish("Include the raw QOS or delta_qos,with_raw_qos", AssocCondFlag.RAW_QOS, "with_raw_qos"),
    *_wish("Include sub acct information,with_sub_accts", AssocCondFlag.SUB_ACCTS, "with_sub_accts"),
    *_wish("Exclude parent id/name,without_parent_info", AssocCondFlag.WOPI, "without_parent_info"),
    *_wish("Exclude limits from parents,without_parent_limits", AssocCondFlag.WOPL, "without_parent_limits"),
    Row("id", _numbers(U32.read), "id_list"),
    Row("parent_account", _NAMES, "parent_acct_list"),
    Row("partition", _NAMES_OR_NONE, "partition_list"),
    Row("qos", _numbers(qos_id), "qos_list"),
    *_USAGE,
    Row("user", _NAMES_OR_NONE, "user_list"),
    make=wire.DbAssocCond,
)
QOS = Shape(
    "qos_condition",
    Row("description", _NAMES, "description_list"),
    *_wish("Include deleted QOS,with_deleted", QosCondFlag.WITH_DELETED, "with_deleted"),
    Row("id", _NAMES, "id_list"),
    Row("name", _NAMES, "name_list"),
    Row("preempt_mode", words.QOS_PREEMPTION),
    make=wire.DbQosCond,
)
CLUSTERS = Shape(
    "cluster_condition",
    Row("cluster", _NAMES, "cluster_list"),
    *_USAGE,
    Row("with_deleted", BOOL),
    Row("with_usage", BOOL),
    make=wire.DbClusterCond,
)
WCKEYS = Shape(
    "wckey_condition",
    Row("cluster", _NAMES, "cluster_list"),
    Row("id", _NAMES, "id_list"),
    Row("name", _NAMES, "name_list"),
    Row("only_defaults", BOOL, "only_defs"),
    *_USAGE,
    Row("user", _NAMES, "user_list"),
    Row("with_usage", BOOL),
    Row("with_deleted", BOOL),
    make=wire.DbWckeyCond,
)
INSTANCES = Shape(
    "instance_condition",
    *(Row(key, _NAMES, f"{key}_list") for key in ("cluster", "extra", "instance_id", "instance_type")),
    Row("node_list", TEXT),
    Row("time_end", PAST),
    Row("time_start", PAST),
    make=wire.DbInstanceCond,
)
