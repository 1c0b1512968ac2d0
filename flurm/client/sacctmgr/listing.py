"""`sacctmgr list`. A row is a thing, and one of its associations or None."""

from __future__ import annotations

from typing import Any

from flurm.client.accounting import table
from flurm.client.sacctmgr import federations
from flurm.client.sacctmgr.sentence import Sentence
from flurm.client.sacctmgr.values import OF_ASSOCIATIONS, Value
from protocol.dbd_constants import AccountFlag

__all__ = ["found", "show"]

_PLACE = Value("Cluster", "cluster"), Value("Account", "acct"), Value("User", "user"), Value("Partition", "partition")
_CONTROLLER = Value("ControlHost", "control_host", width=15), Value("ControlPort", "control_port", width=12)
_FED_ID = Value("ID", "fed_id", width=2)


def show(said: Sentence, options: dict[str, str | None]) -> None:
    """Print what a sentence names."""
    if said.kind == "federation":
        federations.show(said, found(said, options), options)
        return
    has_places = _has_places(said, options)
    rows, thing = _rows(said, found(said, options), has_places), said.thing
    own = [] if said.kind == "association" else [Value(thing.title, "name"), *thing.own]
    if said.kind == "cluster":
        place = [thing.own[0], _FED_ID, *thing.own[1:]] if "withfed" in said.wishes or "format" in said.which else []
        own = [own[0], *_CONTROLLER, *place]
    others = [each for each in (*_PLACE, *OF_ASSOCIATIONS) if thing.has_associations and each.word != thing.title]

    def column(value: Value, part: int) -> table.Column:
        def shown(row: tuple[Any, Any]) -> object:
            return row[part] and value.kind.shown(getattr(row[part], value.told_in or value.field), said.asked)

        return table.Column(value.title or value.word, value.width, shown)

    first, second = [column(each, 0) for each in own], [column(each, 1) for each in others]
    if "withcoord" in said.wishes and said.kind in ("account", "user"):
        field = "coord_accts" if said.kind == "user" else "coordinators"
        first.append(table.Column("Coord Accounts", 20, lambda r: ",".join(c.name for c in getattr(r[0], field) or ())))
    words = {each.word.lower(): each.title.replace(" ", "") for each in (*own, *others) if each.title}
    wanted = table.chosen(",".join(said.which.get("format", ())), first + second, **words)
    table.show(wanted or first + second[:-1] * (has_places or not own), rows, options)


def _has_places(said: Sentence, options: dict[str, str | None]) -> bool:
    return said.kind in ("account", "user") and ("withassoc" in said.wishes or "associations" in options)


def found(said: Sentence, options: dict[str, str | None]) -> list[Any]:
    """The records that a sentence names."""
    cond, has_places = said.cond(), _has_places(said, options)
    if said.kind in ("account", "user"):
        cond.with_assocs, cond.with_coords = int(has_places or said.kind == "user"), 1
    if said.kind == "account":
        cond.flags = AccountFlag.WCOORD | AccountFlag.WASSOC * has_places
    return said.asked.items(said.number("GET"), cond)


def _rows(said: Sentence, things: list[Any], has_places: bool) -> list[tuple[Any, Any]]:
    if has_places:
        return [(each, place) for each in things for place in each.assoc_list or [None]]
    return [(each, each if said.kind == "association" else getattr(each, "root_assoc", None)) for each in things]
