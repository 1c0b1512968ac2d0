"""Accounts, users, associations, QOS, clusters and keys, as they are listed and as they are sent back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from flurm.core.records.bits import bits_of
from flurm.rest.kinds import BOOL, LIMIT32, RATIO, SECONDS, TEXT, TEXTS, U16, U32, U64, Kind, Schemas, texts_of
from flurm.rest.scene import Scene
from flurm.rest.shapes import Many, Row, Shape, Words, unheeded, whole_record
from flurm.rest.tables import words
from flurm.rest.tables.common import AMOUNT, AMOUNTS, QOS, QOS_LIST
from protocol import messages as wire
from protocol.constants import NO_VAL

__all__ = ["ACCOUNT", "ADDED", "ASSOCIATION", "CLUSTER", "PLACE", "QOS_RECORD", "USER_RECORD", "WCKEY"]

_NAME = TEXT._replace(read=lambda given, scene: TEXT.read(given, scene) or None)
"""In a request an empty one says nothing: answers have it where nothing is known."""
_NAMES = TEXTS._replace(read=lambda given, scene: ",".join(TEXTS.read(given, scene)).split(",") if given != [] else [])
"""A list, or a text with commas. An empty name stays: without any, a list of clusters means all."""
_OF_ASSOCIATIONS = "set the default QOS on an association instead"


class _Flags(NamedTuple):
    """Of a record that is listed with DELETED once it is removed."""

    kind: Words

    def write(self, value: int, scene: Scene) -> list[str]:
        return self.kind.write(value, scene)

    def read(self, given: Any, scene: Scene) -> int:
        said = texts_of(given)
        if len(others := [each for each in said if each.upper() != "DELETED"]) < len(said):
            scene.warn("the flag DELETED has no effect: use a DELETE request to remove a record", "flags")
        return self.kind.read(others, scene)

    def schema(self, version: int, named: Schemas) -> dict[str, Any]:
        return self.kind.schema(version, named)


PLACE = Shape(
    "assoc_short",
    Row("account", _NAME, "acct"),
    Row("cluster", _NAME),
    Row("partition", _NAME),
    Row("user", _NAME),
    Row("id", U32),
    make=wire.DbAssocMembers,
)
_USAGE = Shape(
    "accounting",
    Row("allocated.seconds", U64, "alloc_secs"),
    Row("id", U32),
    Row("id_alt", U32, since=42),
    Row("start", SECONDS, "period_start"),
    Row("TRES", AMOUNT, "tres_rec"),
)
_COORDINATOR = Shape("coord", Row("name", TEXT), Row("direct", BOOL), make=lambda: wire.DbCoord(direct=1))

WCKEY = Shape(
    "wckey",
    Row("accounting", Many(_USAGE), lambda key: key.accounting_list),
    Row("cluster", _NAME),
    Row("id", U32),
    Row("name", TEXT),
    Row("user", _NAME),
    Row("flags", _Flags(words.DELETED)),
    make=wire.DbWckey,
)
ACCOUNT = Shape(
    "account",
    Row("associations", Many(PLACE), "assoc_list"),
    Row("coordinators", Many(_COORDINATOR)),
    Row("description", TEXT),
    Row("name", TEXT),
    Row("organization", TEXT),
    Row("flags", _Flags(words.ACCOUNT_FLAGS)),
    make=wire.DbAccount,
)
USER_RECORD = Shape(
    "user",
    Row("administrator_level", words.ADMIN_LEVEL, "admin_level"),
    Row("associations", Many(PLACE), "assoc_list"),
    Row("coordinators", Many(_COORDINATOR), "coord_accts"),
    unheeded(Row("default.qos", U32, "def_qos_id", since=44), _OF_ASSOCIATIONS),
    Row("default.account", _NAME, "default_acct"),
    Row("default.wckey", _NAME, "default_wckey"),
    Row("flags", _Flags(words.USER_FLAGS)),
    Row("name", TEXT),
    Row("old_name", _NAME),
    Row("wckeys", Many(WCKEY), "wckey_list"),
    make=wire.DbUser,
)

_LIMITS: tuple[tuple[str, str, Kind, str], ...] = (
    ("max.jobs.per.count", "grpjobs", LIMIT32, "grp_jobs"),
    ("max.jobs.per.accruing", "grpjobsaccrue", LIMIT32, "grp_jobs_accrue"),
    ("max.jobs.per.submitted", "grpsubmitjobs", LIMIT32, "grp_submit_jobs"),
    ("max.jobs.per.wall_clock", "maxwalldurationperjob", LIMIT32, "max_wall_pj"),
    ("max.jobs.active", "maxjobs", LIMIT32, "max_jobs"),
    ("max.jobs.accruing", "maxjobsaccrue", LIMIT32, "max_jobs_accrue"),
    ("max.jobs.total", "maxsubmitjobs", LIMIT32, "max_submit_jobs"),
    ("max.tres.total", "grptres", AMOUNTS, "grp_tres"),
    ("max.tres.group.minutes", "grptresmins", AMOUNTS, "grp_tres_mins"),
    ("max.tres.group.active", "grptresrunmins", AMOUNTS, "grp_tres_run_mins"),
    ("max.tres.minutes.total", "maxtresrunmins", AMOUNTS, "max_tres_run_mins"),
    ("max.tres.minutes.per.job", "maxtresminsperjob", AMOUNTS, "max_tres_mins_pj"),
    ("max.tres.per.job", "maxtresperjob", AMOUNTS, "max_tres_pj"),
    ("max.tres.per.node", "maxtrespernode", AMOUNTS, "max_tres_pn"),
    ("max.per.account.wall_clock", "grpwall", LIMIT32, "grp_wall"),
    ("min.priority_threshold", "minpriothresh", LIMIT32, "min_prio_thresh"),
    ("comment", "comment", TEXT, "comment"),
    ("default.qos", "defaultqos", QOS, "def_qos_id"),
    ("parent_account", "parent", _NAME, "parent_acct"),
    ("priority", "priority", LIMIT32, "priority"),
    ("qos", "qoslevel", QOS_LIST, "qos_list"),
    ("shares_raw", "fairshare", U32, "shares_raw"),
)
"""What can be set of an association: its key in one, its key where many are added at once, its kind and field."""

ASSOCIATION = Shape(
    "assoc",
    Row("accounting", Many(_USAGE), lambda place: place.accounting_list),
    Row("account", _NAME, "acct"),
    Row("cluster", _NAME),
    Row("flags", _Flags(words.ASSOCIATION_FLAGS)),
    Row("id", PLACE, whole_record, until=40),
    Row("id", U32, since=41),
    Row("is_default", BOOL, "is_def"),
    Row("lineage", TEXT, lambda place: place.lineage),
    Row("partition", _NAME),
    Row("user", _NAME),
    *(Row(key, kind, field) for key, _, kind, field in _LIMITS),
    make=wire.DbAssocMembers,
)
_SET = Shape("assoc_rec_set", *(Row(key, kind, field) for _, key, kind, field in _LIMITS), make=wire.DbAssocMembers)
_WHERE = (
    Row("accounts", _NAMES, "acct_list"),
    Row("association", _SET, "assoc"),
    Row("clusters", _NAMES, "cluster_list"),
)
_WHO = (
    Row("partitions", _NAMES, "partition_list"),
    Row("users", _NAMES, "user_list"),
    Row("wckeys", _NAMES, "wckey_list"),
)
ADDED = {
    "accounts": Shape(
        "accounts_added",
        Row("association_condition", Shape("accounts_add_cond", *_WHERE, make=wire.DbAddAssocCond), "cond"),
        Row("account.description", TEXT, "rec.description"),
        Row("account.organization", TEXT, "rec.organization"),
        make=wire.DbdAddAccounts,
    ),
    "users": Shape(
        "users_added",
        Row("association_condition", Shape("users_add_cond", *_WHERE, *_WHO, make=wire.DbAddAssocCond), "cond"),
        Row("user.adminlevel", words.ADMIN_LEVEL, "rec.admin_level"),
        unheeded(Row("user.defaultqos", U32, "rec.def_qos_id", since=44), _OF_ASSOCIATIONS),
        Row("user.defaultaccount", _NAME, "rec.default_acct"),
        Row("user.defaultwckey", _NAME, "rec.default_wckey"),
        make=wire.DbdAddUsers,
    ),
}


def _preempted(qos: wire.DbQos) -> list[str]:
    return [str(each) for each in bits_of(qos.preempt_bitstr.mask)] if qos.preempt_bitstr else []


def _put_preempted(qos: wire.DbQos, ids: list[str | None]) -> None:
    qos.preempt_list = ids or [""]


QOS_RECORD = Shape(
    "qos",
    Row("description", TEXT),
    Row("flags", _Flags(words.QOS_FLAGS)),
    Row("id", U32),
    Row("limits.grace_time", U32, "grace_time"),
    Row("limits.max.active_jobs.accruing", LIMIT32, "grp_jobs_accrue"),
    Row("limits.max.active_jobs.count", LIMIT32, "grp_jobs"),
    Row("limits.max.jobs.count", LIMIT32, "grp_submit_jobs", since=42),
    Row("limits.max.jobs.active_jobs.per.account", LIMIT32, "max_jobs_pa"),
    Row("limits.max.jobs.active_jobs.per.user", LIMIT32, "max_jobs_pu"),
    Row("limits.max.jobs.per.account", LIMIT32, "max_submit_jobs_pa"),
    Row("limits.max.jobs.per.user", LIMIT32, "max_submit_jobs_pu"),
    Row("limits.max.tres.total", AMOUNTS, "grp_tres"),
    Row("limits.max.tres.minutes.total", AMOUNTS, "grp_tres_mins", since=42),
    Row("limits.max.tres.minutes.per.qos", AMOUNTS, "grp_tres_run_mins"),
    Row("limits.max.tres.minutes.per.job", AMOUNTS, "max_tres_mins_pj"),
    Row("limits.max.tres.minutes.per.account", AMOUNTS, "max_tres_run_mins_pa"),
    Row("limits.max.tres.minutes.per.user", AMOUNTS, "max_tres_run_mins_pu"),
    Row("limits.max.tres.per.account", AMOUNTS, "max_tres_pa"),
    Row("limits.max.tres.per.job", AMOUNTS, "max_tres_pj"),
    Row("limits.max.tres.per.node", AMOUNTS, "max_tres_pn"),
    Row("limits.max.tres.per.user", AMOUNTS, "max_tres_pu"),
    Row("limits.max.wall_clock.per.qos", LIMIT32, "grp_wall"),
    Row("limits.max.wall_clock.per.job", LIMIT32, "max_wall_pj"),
    Row("limits.max.accruing.per.account", LIMIT32, "max_jobs_accrue_pa"),
    Row("limits.max.accruing.per.user", LIMIT32, "max_jobs_accrue_pu"),
    Row("limits.factor", RATIO, "limit_factor"),
    Row("limits.min.priority_threshold", LIMIT32, "min_prio_thresh"),
    Row("limits.min.tres.per.job", AMOUNTS, "min_tres_pj"),
    Row("name", TEXT),
    Row("preempt.list", QOS_LIST, _preempted, put=_put_preempted),
    Row("preempt.mode", words.QOS_PREEMPTION, "preempt_mode"),
    Row("preempt.exempt_time", LIMIT32, "preempt_exempt_time"),
    Row("priority", LIMIT32),
    Row("usage_factor", RATIO),
    Row("usage_threshold", RATIO, "usage_thres"),
    make=wire.DbQos,
)


def _told(field: str) -> Callable[[Any], Any]:
    """What only a cluster's controller can say of it."""
    return lambda cluster: getattr(cluster, field)


CLUSTER = Shape(
    "cluster_rec",
    Row("controller.host", TEXT, _told("control_host")),
    Row("controller.port", U16, _told("control_port")),
    Row("flags", words.CLUSTER_FLAGS, lambda cluster: 0 if cluster.flags == NO_VAL else cluster.flags),
    Row("name", TEXT),
    Row("nodes", TEXT, _told("nodes")),
    Row("select_plugin", TEXT, lambda cluster: None, until=44),
    Row("associations.root", PLACE, _told("root_assoc")),
    Row("rpc_version", U16, _told("rpc_version")),
    Row("tres", AMOUNTS, _told("tres_str")),
    make=wire.DbCluster,
)
