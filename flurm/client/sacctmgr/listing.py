"""`sacctmgr list` for accounts, users, associations, clusters, QOS and federations.

Each row is a pair of an entity and one of its associations, or None.
"""

from functools import cache, partial
from typing import Any

from msgspec.structs import replace

from flurm.client.accounting import table
from flurm.client.accounting.tree import nested_set_bounds, walk_tree
from flurm.client.sacctmgr import federations
from flurm.client.sacctmgr.fields import (
    ASSOCIATION_FIELDS,
    CLASS,
    COUNT,
    QOS_FIELDS,
    TEXT,
    TRES,
    FieldSpec,
    single_tres_type,
)
from flurm.client.sacctmgr.parser import ParsedCommand
from flurm.core.records.registry import NODE
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AccountFlag, AssocCondFlag, ClusterFlag, QosCondFlag
from protocol.messages.accounting import DbUser
from protocol.messages.dbd_cond import DbAssocCond

Row = tuple[Any, Any]

_ID = FieldSpec("ID", "id", width=6)
_ASSOC_KEY_FIELDS = (
    FieldSpec("Cluster", "cluster"),
    FieldSpec("Account", "acct"),
    FieldSpec("User", "user"),
    FieldSpec("Partition", "partition"),
)
_READ_ONLY_FIELDS = _ID, FieldSpec("ParentID", "parent_id", width=8), FieldSpec("Lineage", "lineage", width=-20)
"""Association fields that can be listed but not set."""
_CLUSTER_FLAGS = {
    "FrontEnd": ClusterFlag.FE, "MultipleSlurmd": ClusterFlag.MULTSD, "Cray": ClusterFlag.CRAY,
    "External": ClusterFlag.EXT,
}  # fmt: skip
_FLAGS = TEXT._replace(
    format=lambda flags, _: ",".join(n for n, bit in _CLUSTER_FLAGS.items() if flags & bit) or "None"
)
_CLUSTER_FIELDS = (
    FieldSpec("ControlHost", "control_host", width=15),
    FieldSpec("ControlPort", "control_port", width=12),
    FieldSpec("RPC", "rpc_version", COUNT, 5),
    FieldSpec("ID", "fed_id", width=6),
    FieldSpec("FedStateRaw", "fed_state", COUNT, 11),
    FieldSpec("TRES", "tres_str", TRES, 20),
    FieldSpec("NodeNames", "nodes", width=-15, title="NodeName"),
    FieldSpec("NodeCount", "tres_str", single_tres_type(NODE), 9),
    FieldSpec("Flags", "flags", _FLAGS, 20),
    FieldSpec("Classification", "classification", CLASS, 9, "Class"),
)
_PER_USER_FIELDS = (
    FieldSpec("MaxJobs", "max_jobs_pu", COUNT, 7),
    FieldSpec("MaxSubmitJobs", "max_submit_jobs_pu", COUNT, 9, "MaxSubmit"),
    FieldSpec("MaxJobsAccrue", "max_jobs_accrue_pu", COUNT, 13),
)
"""A QOS's per-user limits are also available under the names and titles of the association limits."""
_DELETED = {"account": AccountFlag.DELETED, "qos": QosCondFlag.WITH_DELETED}
_JOB_LIMITS_FORMAT = "maxjobs,maxnodes,maxcpus,maxsubmit,maxwall,maxcpumins,qos,defqos"
_DEFAULT_FORMATS = {
    "account": "account,descr,org",
    "association": "cluster,account,user,partition,share,priority,grpjobs,grptres,grpsubmit,grpwall,grptresmins,"
    "maxjobs,maxtres,maxtrespernode,maxsubmit,maxwall,maxtresmins,qos,defqos,grptresrunmins",
    "cluster": "cluster,controlhost,controlport,rpc,share,grpjobs,grptres,grpsubmit,maxjobs,maxtres,maxsubmit,maxwall,"
    "qos,defqos",
    "qos": "name,priority,gracetime,preempt,preemptexempttime,preemptmode,flags%40,usagethres,usagefactor,grptres,"
    "grptresmins,grptresrunmins,grpjobs,grpsubmit,grpwall,maxtres,maxtrespernode,maxtresmins,maxwall,maxtrespu,"
    "maxjobspu,maxsubmitpu,maxtrespa,maxjobspa,maxsubmitpa,mintres",
    "user": "user,defacct,admin",
}
"""Scripts rely on the positions of these columns."""
_WITH_ASSOC_FORMATS = {
    "account": "cluster,parentname,user,share,priority,grpjobs,grpnodes,grpcpus,grpmem,grpsubmit,grpwall,grpcpumins,"
    + _JOB_LIMITS_FORMAT,
    "user": f"cluster,account,partition,share,priority,{_JOB_LIMITS_FORMAT}",
}


def show(command: ParsedCommand, options: dict[str, str | None], *, with_wckey: bool = False) -> None:
    """Print the accounts, users or other entities that `sacctmgr list` selects. Raises ValueError.

    `with_wckey` adds users' default wckey, as TrackWCKey requires.
    """
    if command.kind == "coordinator":
        raise ValueError("to list coordinators, use `list user withcoord` or `list account withcoord`")
    records, with_assocs = fetch_records(command, options), _shows_associations(command, options)
    if command.kind == "federation":
        federations.show(command, records, options)
        return
    columns = _available_columns(command, records)
    format_spec = ",".join(command.filters.get("format", ())) or _default_format(command, with_assocs, with_wckey)
    table.print_table(
        _select_columns(command, columns, format_spec), _build_rows(command, records, with_assocs), options
    )


def _available_columns(command: ParsedCommand, records: list[Any]) -> list[table.Column]:
    """Return the columns of the listed entity and its associations. Raises ValueError."""
    entity_fields, assoc_fields = _listable_fields(command)
    columns = [
        _column(item, row_index, command)
        for row_index, specs in enumerate((entity_fields, assoc_fields))
        for item in specs
    ]
    if command.kind in ("account", "user"):
        field = "coord_accts" if command.kind == "user" else "coordinators"
        columns += [table.Column("Coord Accounts", 20, lambda r: ",".join(c.name for c in getattr(r[0], field) or ()))]
    if "tree" in command.switches and command.kind == "account":
        raise ValueError("to show the account hierarchy, use `list assoc tree`")
    if "tree" in command.switches:
        columns = [_account_tree_column(records) if item.title == "Account" else item for item in columns]
    return columns


def _select_columns(command: ParsedCommand, columns: list[table.Column], format_spec: str) -> list[table.Column]:
    """Return the columns that `format_spec` names by title or keyword. Raises ValueError."""
    entity_fields, assoc_fields = _listable_fields(command)
    used = {item.title for item in columns}
    qos_fields = [
        item for item in QOS_FIELDS if (item.title or item.keyword) not in used and "all" not in format_spec.split(",")
    ]
    # As in Slurm, any listing accepts the QOS fields and leaves them empty.
    empty_columns = [table.Column(item.title or item.keyword, item.width, lambda _: None) for item in qos_fields]
    alias_fields = _PER_USER_FIELDS if command.kind == "qos" else ()
    specs = (*qos_fields, *entity_fields, *assoc_fields, *alias_fields)
    aliases = {
        keyword.lower(): (item.title or item.keyword).replace(" ", "") for item in specs for keyword in item.keywords
    }
    extra_columns = [_column(item, 0, command) for item in alias_fields] + (
        _nested_set_columns(command) if assoc_fields else []
    )
    return table.select_columns(
        format_spec, columns + empty_columns, extra_columns, **aliases, coordinators="CoordAccounts", acct="Account"
    )


def _listable_fields(command: ParsedCommand) -> tuple[list[FieldSpec], list[FieldSpec]]:
    """Return the fields that can be listed, as `(entity fields, association fields)`."""
    entity = command.entity
    entity_fields = [] if command.kind == "association" else [FieldSpec(entity.title, "name"), *entity.fields]
    entity_fields += {"cluster": _CLUSTER_FIELDS, "qos": (_ID,)}.get(command.kind, ())
    used = {spec.keyword for spec in entity_fields}
    assoc_fields = [
        spec for spec in (*_ASSOC_KEY_FIELDS, *ASSOCIATION_FIELDS, *_READ_ONLY_FIELDS) if spec.keyword not in used
    ]
    return entity_fields, assoc_fields if entity.has_associations else []


def _column(spec: FieldSpec, row_index: int, command: ParsedCommand) -> table.Column:
    """Return a `sacctmgr list` column for a field of the entity (`row_index` 0) or association (1)."""

    def format_cell(row: Row) -> object:
        """Format this column's field of an (entity, association) row, or None if that part is missing."""
        return row[row_index] and spec.kind.format(
            getattr(row[row_index], spec.response_field or spec.field), command.client
        )

    return table.Column(spec.title or spec.keyword, spec.width, format_cell)


def _nested_set_columns(command: ParsedCommand) -> list[table.Column]:
    """Return the LFT and RGT columns, computed from the whole tree because servers omit them since 23.11."""

    @cache
    def cluster_bounds(name: str) -> dict[int, tuple[int, int]]:
        """Fetch the named cluster's associations and return their `(LFT, RGT)` by association id."""
        return nested_set_bounds(command.client.fetch_items(Dbd.DBD_GET_ASSOCS, DbAssocCond(cluster_list=[name])))

    def bound(index: int, row: Row) -> int | None:
        """Return the LFT (`index` 0) or RGT (1) of the row's association, or None."""
        span = row[1] and cluster_bounds(row[1].cluster).get(row[1].id)
        return span[index] if span else None

    return [table.Column(title, 6, partial(bound, index)) for index, title in enumerate(("LFT", "RGT"))]


def _account_tree_column(associations: list[Any]) -> table.Column:
    """Return an Account column that is indented by depth in the association tree."""
    depths = {(assoc.cluster, assoc.id): depth for depth, assoc in walk_tree(associations)}
    return table.Column("Account", -20, lambda row: " " * depths[row[1].cluster, row[1].id] + row[1].acct)


def _default_format(command: ParsedCommand, with_assocs: bool, with_wckey: bool) -> str:
    """Return the comma-separated columns that `sacctmgr list` shows if no `format=` is given."""
    extra = [_WITH_ASSOC_FORMATS[command.kind]] if with_assocs else []
    if "withcoordinators" in command.switches and command.kind in _WITH_ASSOC_FORMATS:
        extra.insert(0 if command.kind == "user" else 1, "coordinators")
    if "withfederation" in command.switches and command.kind == "cluster":
        extra.append("federation,id,features,fedstate")
    base_format = "user,defacct,defwckey,admin" if with_wckey else _DEFAULT_FORMATS[command.kind]
    return ",".join(
        [base_format.partition(",share")[0] if command.switches & {"wolimits", "woplimits"} else base_format, *extra]
    )


def _shows_associations(command: ParsedCommand, options: dict[str, str | None]) -> bool:
    """Return whether an account or user listing includes associations (`withassoc` or `-s`)."""
    return command.kind in _WITH_ASSOC_FORMATS and ("withassociations" in command.switches or "associations" in options)


def fetch_records(command: ParsedCommand, options: dict[str, str | None]) -> list[Any]:
    """Fetch the accounting records that a `sacctmgr list` command selects."""
    cond, with_assocs = command.cond(), _shows_associations(command, options)
    if command.kind in ("account", "user"):
        as_document = command.kind == "user" and bool(options.keys() & {"json", "yaml"})
        cond.with_assocs, cond.with_coords = int(with_assocs or command.filters_by_association or as_document), 1
    if command.kind == "user":
        cond.with_wckeys = 1
    if command.kind == "user" and not cond.with_assocs:  # request the user's defaults on this cluster
        cond.assoc_cond.only_defs = 1
        cond.assoc_cond.flags |= AssocCondFlag.ONLY_DEFS
    if command.kind == "account":
        cond.flags = AccountFlag.WCOORD | AccountFlag.WASSOC * cond.with_assocs
    if "withdeleted" in command.switches:
        cond.with_deleted = 1
        if command.kind in _DELETED:
            cond.flags |= _DELETED[command.kind]
    records = command.client.fetch_items(command.message_type("GET"), cond)
    if command.kind in _WITH_ASSOC_FORMATS and command.filters_by_association:
        records = [record for record in records if record.assoc_list]
    return [record for _, record in walk_tree(records)] if command.kind == "association" else records


def _build_rows(command: ParsedCommand, records: list[Any], with_assocs: bool) -> list[Row]:
    """Return `(entity, association or None)` rows, one per association if `with_assocs` is set."""
    if with_assocs:
        return [
            (_with_cluster_default(record, assoc), assoc) for record in records for assoc in record.assoc_list or [None]
        ]
    return [
        (record, record if command.kind == "association" else getattr(record, "root_assoc", None)) for record in records
    ]


def _with_cluster_default(entity: Any, assoc: Any) -> Any:
    """Return a user with the default account for the association's cluster. Other entities are unchanged."""
    if assoc is None or not isinstance(entity, DbUser):
        return entity
    defaults = (other.acct for other in entity.assoc_list or () if other.is_def == 1 and other.cluster == assoc.cluster)
    return replace(entity, default_acct=next(defaults, entity.default_acct))
