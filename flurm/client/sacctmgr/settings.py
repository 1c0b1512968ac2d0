"""The limits that `sacctmgr add` sets, a line for each, to be read before they are committed."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr import values as v
from protocol.constants import INFINITE
from protocol.messages import DbAssocMembers, DbQos

__all__ = ["of_association", "of_qos"]

_LABELS = {
    "FairShare": "Fairshare", "MaxWallDurationPerJob": "MaxWall", "MaxTRESMinsPerJob": "MaxTRESMins",
    "MinPrioThreshold": "MinPrioThresh", "QOSLevel": "QOS", "DefaultQOS": "DefQOS", "ParentName": "Parent",
}  # fmt: skip


def of_association(limits: DbAssocMembers, asked: Accounts) -> list[str]:
    """Those that are given."""
    given = _given(v.OF_ASSOCIATIONS, limits, asked)
    given = {label.replace("TRESPerJob", "TRES"): shown for label, shown in given.items()}
    return [f"{label:<14}= {given[label]}" for label in sorted(given, key=lambda label: (label == "DefQOS", label))]


def of_qos(record: DbQos, asked: Accounts) -> list[str]:
    """Its description, and those that are given."""
    given = _given(v.OF_QOS, record, asked)
    return [
        f"Description    = {given.pop('Description')}",
        *(f"{label:<24} = {given[label]}" for label in sorted(given)),
    ]


def _given(values: Iterable[v.Value], record: Any, asked: Accounts) -> dict[str, object]:
    """A field has its first word: GrpCPUs is told as GrpTRES."""
    blank, given = type(record)(), {}
    for value in {each.field: each for each in reversed([*values])}.values():
        if (wish := getattr(record, value.field)) != getattr(blank, value.field):
            kind = v.SOME_QOS if value.told_in else value.kind
            shown = None if wish == INFINITE else kind.shown(wish, asked)
            given[_LABELS.get(value.word, value.word)] = "NONE" if shown in (None, "") else shown
    return given
