"""JSON tables for accounts, users, associations, QOS, clusters and wckeys, in responses and requests."""

from collections.abc import Callable
from typing import Any, NamedTuple

from flurm.core.records.bits import bit_indexes
from flurm.rest.codecs import BOOL, LIMIT32, RATIO, TEXT, TEXTS, U16, U32, U64, UNIX_TIME, Codec, Schemas, read_csv
from flurm.rest.record_codec import FlagSet, ListOf, RecordCodec, Row, no_effect, whole_record
from flurm.rest.request_context import RequestContext
from flurm.rest.tables import enums
from flurm.rest.tables.common import QOS, QOS_LIST, TRES_COUNT, TRES_LIST
from protocol import messages as wire
from protocol.constants import NO_VAL

_NAME = TEXT._replace(read=lambda data, context: TEXT.read(data, context) or None)
"""An empty name in a request means unset, because responses use it for unknown values."""
_NAMES = TEXTS._replace(read=lambda data, context: ",".join(TEXTS.read(data, context)).split(",") if data != [] else [])
"""A list or a comma-separated string. Empty names are kept, because an empty cluster list would mean all clusters."""
_DEFAULT_QOS_HINT = "set the default QOS on an association instead"


class _RecordFlags(NamedTuple):
    """A JSON codec for an accounting record's flags, of which REST requests cannot set DELETED."""

    codec: FlagSet

    def write(self, value: int, context: RequestContext) -> list[str]:
        """Return the names of the accounting record's flags that are set, including DELETED."""
        return self.codec.write(value, context)

    def read(self, data: Any, context: RequestContext) -> int:
        """Convert an accounting record's flag names to a number, dropping DELETED with a warning."""
        names = read_csv(data)
        if len(settable := [name for name in names if name.upper() != "DELETED"]) < len(names):
            context.warn("the flag DELETED has no effect: use a DELETE request to remove a record", "flags")
        return self.codec.read(settable, context)

    def schema(self, version: int, schemas: Schemas) -> dict[str, Any]:
        """Return the OpenAPI schema of the list of flag names, including DELETED."""
        return self.codec.schema(version, schemas)


ASSOC_SHORT = RecordCodec(
    "assoc_short",
    Row("account", _NAME, "acct"),
    Row("cluster", _NAME),
    Row("partition", _NAME),
    Row("user", _NAME),
    Row("id", U32),
    factory=wire.DbAssocMembers,
)
_USAGE = RecordCodec(
    "accounting",
    Row("allocated.seconds", U64, "alloc_secs"),
    Row("id", U32),
    Row("id_alt", U32, since=42),
    Row("start", UNIX_TIME, "period_start"),
    Row("TRES", TRES_COUNT, "tres_rec"),
)
_COORDINATOR = RecordCodec("coord", Row("name", TEXT), Row("direct", BOOL), factory=lambda: wire.DbCoord(direct=1))

WCKEY = RecordCodec(
    "wckey",
    Row("accounting", ListOf(_USAGE), lambda key: key.accounting_list),
    Row("cluster", _NAME),
    Row("id", U32),
    Row("name", TEXT),
    Row("user", _NAME),
    Row("flags", _RecordFlags(enums.DELETED)),
    factory=wire.DbWckey,
)
ACCOUNT = RecordCodec(
    "account",
    Row("associations", ListOf(ASSOC_SHORT), "assoc_list"),
    Row("coordinators", ListOf(_COORDINATOR)),
    Row("description", TEXT),
    Row("name", TEXT),
    Row("organization", TEXT),
    Row("flags", _RecordFlags(enums.ACCOUNT_FLAGS)),
    factory=wire.DbAccount,
)
USER_RECORD = RecordCodec(
    "user",
    Row("administrator_level", enums.ADMIN_LEVEL, "admin_level"),
    Row("associations", ListOf(ASSOC_SHORT), "assoc_list"),
    Row("coordinators", ListOf(_COORDINATOR), "coord_accts"),
    no_effect(Row("default.qos", U32, "def_qos_id", since=44), _DEFAULT_QOS_HINT),
    Row("default.account", _NAME, "default_acct"),
    Row("default.wckey", _NAME, "default_wckey"),
    Row("flags", _RecordFlags(enums.USER_FLAGS)),
    Row("name", TEXT),
    Row("old_name", _NAME),
    Row("wckeys", ListOf(WCKEY), "wckey_list"),
    factory=wire.DbUser,
)

_ASSOC_FIELDS: tuple[tuple[str, str, Codec, str], ...] = (
    ("max.jobs.per.count", "grpjobs", LIMIT32, "grp_jobs"),
    ("max.jobs.per.accruing", "grpjobsaccrue", LIMIT32, "grp_jobs_accrue"),
    ("max.jobs.per.submitted", "grpsubmitjobs", LIMIT32, "grp_submit_jobs"),
    ("max.jobs.per.wall_clock", "maxwalldurationperjob", LIMIT32, "max_wall_pj"),
    ("max.jobs.active", "maxjobs", LIMIT32, "max_jobs"),
    ("max.jobs.accruing", "maxjobsaccrue", LIMIT32, "max_jobs_accrue"),
    ("max.jobs.total", "maxsubmitjobs", LIMIT32, "max_submit_jobs"),
    ("max.tres.total", "grptres", TRES_LIST, "grp_tres"),
    ("max.tres.group.minutes", "grptresmins", TRES_LIST, "grp_tres_mins"),
    ("max.tres.group.active", "grptresrunmins", TRES_LIST, "grp_tres_run_mins"),
    ("max.tres.minutes.total", "maxtresrunmins", TRES_LIST, "max_tres_run_mins"),
    ("max.tres.minutes.per.job", "maxtresminsperjob", TRES_LIST, "max_tres_mins_pj"),
    ("max.tres.per.job", "maxtresperjob", TRES_LIST, "max_tres_pj"),
    ("max.tres.per.node", "maxtrespernode", TRES_LIST, "max_tres_pn"),
    ("max.per.account.wall_clock", "grpwall", LIMIT32, "grp_wall"),
    ("min.priority_threshold", "minpriothresh", LIMIT32, "min_prio_thresh"),
    ("comment", "comment", TEXT, "comment"),
    ("default.qos", "defaultqos", QOS, "def_qos_id"),
    ("parent_account", "parent", _NAME, "parent_acct"),
    ("priority", "priority", LIMIT32, "priority"),
    ("qos", "qoslevel", QOS_LIST, "qos_list"),
    ("shares_raw", "fairshare", U32, "shares_raw"),
)
"""The settable fields of an association: (JSON key, JSON key in a bulk add, codec, attribute)."""

ASSOCIATION = RecordCodec(
    "assoc",
    Row("accounting", ListOf(_USAGE), lambda assoc: assoc.accounting_list),
    Row("account", _NAME, "acct"),
    Row("cluster", _NAME),
    Row("flags", _RecordFlags(enums.ASSOCIATION_FLAGS)),
    Row("id", ASSOC_SHORT, whole_record, until=40),
    Row("id", U32, since=41),
    Row("is_default", BOOL, "is_def"),
    Row("lineage", TEXT, lambda assoc: assoc.lineage),
    Row("partition", _NAME),
    Row("user", _NAME),
    *(Row(key, kind, field) for key, _, kind, field in _ASSOC_FIELDS),
    factory=wire.DbAssocMembers,
)
_ASSOC_SETTINGS = RecordCodec(
    "assoc_rec_set", *(Row(key, kind, field) for _, key, kind, field in _ASSOC_FIELDS), factory=wire.DbAssocMembers
)
_ADD_ROWS = (
    Row("accounts", _NAMES, "acct_list"),
    Row("association", _ASSOC_SETTINGS, "assoc"),
    Row("clusters", _NAMES, "cluster_list"),
)
_ADD_USER_ROWS = (
    Row("partitions", _NAMES, "partition_list"),
    Row("users", _NAMES, "user_list"),
    Row("wckeys", _NAMES, "wckey_list"),
)
BULK_ADD = {
    "accounts": RecordCodec(
        "accounts_added",
        Row("association_condition", RecordCodec("accounts_add_cond", *_ADD_ROWS, factory=wire.DbAddAssocCond), "cond"),
        Row("account.description", TEXT, "rec.description"),
        Row("account.organization", TEXT, "rec.organization"),
        factory=wire.DbdAddAccounts,
    ),
    "users": RecordCodec(
        "users_added",
        Row(
            "association_condition",
            RecordCodec("users_add_cond", *_ADD_ROWS, *_ADD_USER_ROWS, factory=wire.DbAddAssocCond),
            "cond",
        ),
        Row("user.adminlevel", enums.ADMIN_LEVEL, "rec.admin_level"),
        no_effect(Row("user.defaultqos", U32, "rec.def_qos_id", since=44), _DEFAULT_QOS_HINT),
        Row("user.defaultaccount", _NAME, "rec.default_acct"),
        Row("user.defaultwckey", _NAME, "rec.default_wckey"),
        factory=wire.DbdAddUsers,
    ),
}


def _preemptable_qos_ids(qos: wire.DbQos) -> list[str]:
    """Return the IDs of the QOS that this QOS can preempt."""
    return [str(qos_id) for qos_id in bit_indexes(qos.preempt_bitstr.mask)] if qos.preempt_bitstr else []


def _set_preempt_list(qos: wire.DbQos, ids: list[str | None]) -> None:
    """Set the IDs of the QOS that this QOS can preempt. An empty list is sent as [""] to clear them."""
    qos.preempt_list = ids or [""]


QOS_RECORD = RecordCodec(
    "qos",
    Row("description", TEXT),
    Row("flags", _RecordFlags(enums.QOS_FLAGS)),
    Row("id", U32),
    Row("limits.grace_time", U32, "grace_time"),
    Row("limits.max.active_jobs.accruing", LIMIT32, "grp_jobs_accrue"),
    Row("limits.max.active_jobs.count", LIMIT32, "grp_jobs"),
    Row("limits.max.jobs.count", LIMIT32, "grp_submit_jobs", since=42),
    Row("limits.max.jobs.active_jobs.per.account", LIMIT32, "max_jobs_pa"),
    Row("limits.max.jobs.active_jobs.per.user", LIMIT32, "max_jobs_pu"),
    Row("limits.max.jobs.per.account", LIMIT32, "max_submit_jobs_pa"),
    Row("limits.max.jobs.per.user", LIMIT32, "max_submit_jobs_pu"),
    Row("limits.max.tres.total", TRES_LIST, "grp_tres"),
    Row("limits.max.tres.minutes.total", TRES_LIST, "grp_tres_mins", since=42),
    Row("limits.max.tres.minutes.per.qos", TRES_LIST, "grp_tres_run_mins"),
    Row("limits.max.tres.minutes.per.job", TRES_LIST, "max_tres_mins_pj"),
    Row("limits.max.tres.minutes.per.account", TRES_LIST, "max_tres_run_mins_pa"),
    Row("limits.max.tres.minutes.per.user", TRES_LIST, "max_tres_run_mins_pu"),
    Row("limits.max.tres.per.account", TRES_LIST, "max_tres_pa"),
    Row("limits.max.tres.per.job", TRES_LIST, "max_tres_pj"),
    Row("limits.max.tres.per.node", TRES_LIST, "max_tres_pn"),
    Row("limits.max.tres.per.user", TRES_LIST, "max_tres_pu"),
    Row("limits.max.wall_clock.per.qos", LIMIT32, "grp_wall"),
    Row("limits.max.wall_clock.per.job", LIMIT32, "max_wall_pj"),
    Row("limits.max.accruing.per.account", LIMIT32, "max_jobs_accrue_pa"),
    Row("limits.max.accruing.per.user", LIMIT32, "max_jobs_accrue_pu"),
    Row("limits.factor", RATIO, "limit_factor"),
    Row("limits.min.priority_threshold", LIMIT32, "min_prio_thresh"),
    Row("limits.min.tres.per.job", TRES_LIST, "min_tres_pj"),
    Row("name", TEXT),
    Row("preempt.list", QOS_LIST, _preemptable_qos_ids, put=_set_preempt_list),
    Row("preempt.mode", enums.QOS_PREEMPTION, "preempt_mode"),
    Row("preempt.exempt_time", LIMIT32, "preempt_exempt_time"),
    Row("priority", LIMIT32),
    Row("usage_factor", RATIO),
    Row("usage_threshold", RATIO, "usage_thres"),
    factory=wire.DbQos,
)


def _read_only(field: str) -> Callable[[Any], Any]:
    """Return a getter for an accounting cluster record's `field`, which makes REST requests ignore it.

    Only the cluster's controller sets such a field.
    """
    return lambda cluster: getattr(cluster, field)


CLUSTER = RecordCodec(
    "cluster_rec",
    Row("controller.host", TEXT, _read_only("control_host")),
    Row("controller.port", U16, _read_only("control_port")),
    Row("flags", enums.CLUSTER_FLAGS, lambda cluster: 0 if cluster.flags == NO_VAL else cluster.flags),
    Row("name", TEXT),
    Row("nodes", TEXT, _read_only("nodes")),
    Row("select_plugin", TEXT, lambda cluster: None, until=44),
    Row("associations.root", ASSOC_SHORT, _read_only("root_assoc")),
    Row("rpc_version", U16, _read_only("rpc_version")),
    Row("tres", TRES_LIST, _read_only("tres_str")),
    factory=wire.DbCluster,
)
