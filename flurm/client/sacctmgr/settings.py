"""Formats the settings that `sacctmgr add` shows for review before the commit."""

from collections.abc import Iterable
from typing import Any

from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr import fields as v
from protocol.constants import INFINITE
from protocol.messages.accounting import DbAssocMembers
from protocol.messages.accounting_qos import DbQos

_LABELS = {
    "FairShare": "Fairshare", "MaxWallDurationPerJob": "MaxWall", "MaxTRESMinsPerJob": "MaxTRESMins",
    "MinPrioThreshold": "MinPrioThresh", "QOSLevel": "QOS", "DefaultQOS": "DefQOS", "ParentName": "Parent",
}  # fmt: skip


def format_association_limits(limits: DbAssocMembers, client: AccountingClient) -> list[str]:
    """Return one line for each association limit that is set."""
    settings = _explicit_settings(v.ASSOCIATION_FIELDS, limits, client)
    settings = {label.replace("TRESPerJob", "TRES"): text for label, text in settings.items()}
    return [
        f"{label:<14}= {settings[label]}" for label in sorted(settings, key=lambda label: (label == "DefQOS", label))
    ]


def format_qos_settings(record: DbQos, client: AccountingClient) -> list[str]:
    """Return lines for a QOS's description and each of its fields that is set."""
    settings = _explicit_settings(v.QOS_FIELDS, record, client)
    return [
        f"Description    = {settings.pop('Description')}",
        *(f"{label:<24} = {settings[label]}" for label in sorted(settings)),
    ]


def _explicit_settings(specs: Iterable[v.FieldSpec], record: Any, client: AccountingClient) -> dict[str, object]:
    """Return the formatted value of each field that is set, by label.

    A field appears under its first keyword, so GrpCPUs is shown as GrpTRES.
    """
    blank, settings = type(record)(), {}
    for spec in {candidate.field: candidate for candidate in reversed([*specs])}.values():
        if (requested := getattr(record, spec.field)) != getattr(blank, spec.field):
            kind = v.QOS_LIST if spec.response_field else spec.kind
            text = None if requested == INFINITE else kind.format(requested, client)
            settings[_LABELS.get(spec.keyword, spec.keyword)] = "NONE" if text in (None, "") else text
    return settings
