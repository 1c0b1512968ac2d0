"""`sacctmgr list`. A row is a thing, and one of its associations or None."""

from __future__ import annotations

from functools import cache, partial
from typing import Any

from msgspec.structs import replace

from flurm.client.accounting import table
from flurm.client.accounting.tree import in_tree, spans
from flurm.client.sacctmgr import federations
from flurm.client.sacctmgr.sentence import Sentence
from flurm.client.sacctmgr.values import CLASS, COUNT, OF_ASSOCIATIONS, OF_QOS, TEXT, TRES, Value, one_of
from flurm.core.records.registry import NODE
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AccountFlag, AssocCondFlag, ClusterFlag, QosCondFlag
from protocol.messages import DbAssocCond, DbUser

__all__ = ["found", "show"]

Row = tuple[Any, Any]

_ID = Value("ID", "id", width=6)
_PLACE = Value("Cluster", "cluster"), Value("Account", "acct"), Value("User", "user"), Value("Partition", "partition")
_ONLY_SHOWN = _ID, Value("ParentID", "parent_id", width=8), Value("Lineage", "lineage", width=-20)
"""Of associations."""
_CLUSTER_FLAGS = {
    "FrontEnd": ClusterFlag.FE, "MultipleSlurmd": ClusterFlag.MULTSD, "Cray": ClusterFlag.CRAY,
    "External": ClusterFlag.EXT,
}  # fmt: skip
_FLAGS = TEXT._replace(shown=lambda flags, _: ",".join(n for n, its in _CLUSTER_FLAGS.items() if flags & its) or "None")
_OF_CLUSTERS = (
    Value("ControlHost", "control_host", width=15),
    Value("ControlPort", "control_port", width=12),
    Value("RPC", "rpc_version", COUNT, 5),
    Value("ID", "fed_id", width=6),
    Value("FedStateRaw", "fed_state", COUNT, 11),
    Value("TRES", "tres_str", TRES, 20),
    Value("NodeNames", "nodes", width=-15, title="NodeName"),
    Value("NodeCount", "tres_str", one_of(NODE), 9),
    Value("Flags", "flags", _FLAGS, 20),
    Value("Classification", "classification", CLASS, 9, "Class"),
)
_PER_USER = (
    Value("MaxJobs", "max_jobs_pu", COUNT, 7),
    Value("MaxSubmitJobs", "max_submit_jobs_pu", COUNT, 9, "MaxSubmit"),
    Value("MaxJobsAccrue", "max_jobs_accrue_pu", COUNT, 13),
)
"""A QOS's limits for each user also go by the words and under the titles of an association's."""
_DELETED = {"account": AccountFlag.DELETED, "qos": QosCondFlag.WITH_DELETED}
_EACH_JOB = "maxjobs,maxnodes,maxcpus,maxsubmit,maxwall,maxcpumins,qos,defqos"
_USUAL = {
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
"""Programs read these by their places."""
_WITH_PLACES = {
    "account": "cluster,parentname,user,share,priority,grpjobs,grpnodes,grpcpus,grpmem,grpsubmit,grpwall,grpcpumins,"
    + _EACH_JOB,
    "user": f"cluster,account,partition,share,priority,{_EACH_JOB}",
}


def show(said: Sentence, options: dict[str, str | None], *, with_wckey: bool = False) -> None:
    """Print what a sentence names, users `with_wckey` under TrackWCKey. Raises ValueError."""
    if said.kind == "coordinator":
        raise ValueError("to list coordinators, use `list user withcoord` or `list account withcoord`")
    things, has_places = found(said, options), _has_places(said, options)
    if said.kind == "federation":
        federations.show(said, things, options)
        return
    own, of_places = _values(said)
    columns = [_column(each, part, said) for part, values in enumerate((own, of_places)) for each in values]
    if said.kind in ("account", "user"):
        field = "coord_accts" if said.kind == "user" else "coordinators"
        columns += [table.Column("Coord Accounts", 20, lambda r: ",".join(c.name for c in getattr(r[0], field) or ()))]
    if "tree" in said.wishes and said.kind == "account":
        raise ValueError("to show the account hierarchy, use `list assoc tree`")
    if "tree" in said.wishes:
        columns = [_indented(things) if each.title == "Account" else each for each in columns]
    wanted = ",".join(said.which.get("format", ())) or _usual(said, has_places, with_wckey)
    taken = {each.title for each in columns}
    of_qos = [each for each in OF_QOS if (each.title or each.word) not in taken and "all" not in wanted.split(",")]
    columns += [table.Column(each.title or each.word, each.width, lambda _: None) for each in of_qos]  # as Slurm's
    borrowed = _PER_USER if said.kind == "qos" else ()
    values = (*of_qos, *own, *of_places, *borrowed)
    words = {word.lower(): (each.title or each.word).replace(" ", "") for each in values for word in each.words}
    by_name = [_column(each, 0, said) for each in borrowed] + (_of_spans(said) if of_places else [])
    chosen = table.chosen(wanted, columns, by_name, **words, coordinators="CoordAccounts", acct="Account")
    table.show(chosen, _rows(said, things, has_places), options)


def _values(said: Sentence) -> tuple[list[Value], list[Value]]:
    """What can be shown of the thing itself, and of its associations."""
    thing = said.thing
    own = [] if said.kind == "association" else [Value(thing.title, "name"), *thing.own]
    own += {"cluster": _OF_CLUSTERS, "qos": (_ID,)}.get(said.kind, ())
    taken = {each.word for each in own}
    of_places = [each for each in (*_PLACE, *OF_ASSOCIATIONS, *_ONLY_SHOWN) if each.word not in taken]
    return own, of_places if thing.has_associations else []


def _column(value: Value, part: int, said: Sentence) -> table.Column:
    def shown(row: Row) -> object:
        return row[part] and value.kind.shown(getattr(row[part], value.told_in or value.field), said.asked)

    return table.Column(value.title or value.word, value.width, shown)


def _of_spans(said: Sentence) -> list[table.Column]:
    """LFT and RGT, which no keeper tells since 23.11: they follow from the whole tree, whatever part is listed."""

    @cache
    def of_cluster(name: str) -> dict[int, tuple[int, int]]:
        return spans(said.asked.items(Dbd.DBD_GET_ASSOCS, DbAssocCond(cluster_list=[name])))

    def end(which: int, row: Row) -> int | None:
        span = row[1] and of_cluster(row[1].cluster).get(row[1].id)
        return span[which] if span else None

    return [table.Column(title, 6, partial(end, which)) for which, title in enumerate(("LFT", "RGT"))]


def _indented(associations: list[Any]) -> table.Column:
    """Their accounts, each further in than its parent."""
    depths = {(each.cluster, each.id): depth for depth, each in in_tree(associations)}
    return table.Column("Account", -20, lambda row: " " * depths[row[1].cluster, row[1].id] + row[1].acct)


def _usual(said: Sentence, has_places: bool, with_wckey: bool) -> str:
    more = [_WITH_PLACES[said.kind]] if has_places else []
    if "withcoordinators" in said.wishes and said.kind in _WITH_PLACES:
        more.insert(0 if said.kind == "user" else 1, "coordinators")
    if "withfederation" in said.wishes and said.kind == "cluster":
        more.append("federation,id,features,fedstate")
    usual = "user,defacct,defwckey,admin" if with_wckey else _USUAL[said.kind]
    return ",".join([usual.partition(",share")[0] if said.wishes & {"wolimits", "woplimits"} else usual, *more])


def _has_places(said: Sentence, options: dict[str, str | None]) -> bool:
    return said.kind in _WITH_PLACES and ("withassociations" in said.wishes or "associations" in options)


def found(said: Sentence, options: dict[str, str | None]) -> list[Any]:
    """The records that a sentence names."""
    cond, has_places = said.cond(), _has_places(said, options)
    if said.kind in ("account", "user"):
        as_document = said.kind == "user" and bool(options.keys() & {"json", "yaml"})
        cond.with_assocs, cond.with_coords = int(has_places or said.is_about_places or as_document), 1
    if said.kind == "user":
        cond.with_wckeys = 1
    if said.kind == "user" and not cond.with_assocs:  # so he is told with his defaults on this cluster
        cond.assoc_cond.only_defs = 1
        cond.assoc_cond.flags |= AssocCondFlag.ONLY_DEFS
    if said.kind == "account":
        cond.flags = AccountFlag.WCOORD | AccountFlag.WASSOC * cond.with_assocs
    if "withdeleted" in said.wishes:
        cond.with_deleted = 1
        if said.kind in _DELETED:
            cond.flags |= _DELETED[said.kind]
    things = said.asked.items(said.number("GET"), cond)
    if said.kind in _WITH_PLACES and said.is_about_places:
        things = [each for each in things if each.assoc_list]
    return [each for _, each in in_tree(things)] if said.kind == "association" else things


def _rows(said: Sentence, things: list[Any], has_places: bool) -> list[Row]:
    if has_places:
        return [(_as_at(each, place), place) for each in things for place in each.assoc_list or [None]]
    return [(each, each if said.kind == "association" else getattr(each, "root_assoc", None)) for each in things]


def _as_at(thing: Any, place: Any) -> Any:
    """A user with his default account on the cluster of an association."""
    if place is None or not isinstance(thing, DbUser):
        return thing
    there = (each.acct for each in thing.assoc_list or () if each.is_def == 1 and each.cluster == place.cluster)
    return replace(thing, default_acct=next(there, thing.default_acct))
