"""`sacctmgr modify ... set RawUsage=0`: accounts, users or QOS begin anew in fair share and in limits on minutes.

Usage is a controller's. The keeper of the accounts only tells who is meant, and where that controller is.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from flurm.client.accounting.asking import Accounts, unquoted
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.sacctmgr.changes import InVain
from flurm.client.sacctmgr.sentence import Sentence
from flurm.core.records.case import lowered
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType
from protocol.dbd_constants import UpdateType
from protocol.versions import NEWEST, Version

__all__ = ["Wipe", "is_meant", "wipes"]

_KEY = "rawusage="


class Wipe(NamedTuple):
    """What one cluster is to forget, and the names of that for people."""

    cluster: wire.DbCluster
    update: wire.DbUpdateObject
    names: list[str]

    def send(self, home: Controller) -> None:
        """Raises ValueError."""
        told, version = wire.AccountingUpdate([self.update]), min(self.cluster.rpc_version, NEWEST)
        try:
            home.of_cluster(self.cluster).ask(MessageType.ACCOUNTING_UPDATE_MSG, told, version=version)
        except Refused as error:
            raise ValueError(f"cannot reset the usage on cluster {self.cluster.name}: {error}") from error


def is_meant(words: list[str]) -> bool:
    """Whether a change speaks of usage."""
    return any(word.lower().startswith(_KEY) for word in words)


def wipes(words: list[str], asked: Accounts) -> list[Wipe]:
    """For the clusters that are named, else for the own one. Raises InVain, ValueError, TurnedDown."""
    said = _read(words, asked)
    names = said.which.get("clusters") or [asked.cluster]
    clusters = [each for each in asked.items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(0, names)) if each.control_port]
    if lacking := {*names} - {each.name for each in clusters}:
        raise ValueError(f"cluster '{min(lacking)}' has no registered controller")
    found = [(_of_qos if said.kind == "qos" else _of_associations)(said, each) for each in clusters]
    if not any(each.names for each in found):
        raise InVain(" Nothing modified")
    return [each for each in found if each.names]


def _read(words: list[str], asked: Accounts) -> Sentence:
    said = Sentence("modify", [word for word in words if not is_meant([word])], asked)
    if said.kind not in ("account", "user", "qos") or said.thing.names not in said.which:
        raise ValueError("specify the accounts, users or QOS whose usage to reset")
    part = "where"
    for word in map(lowered, words):
        part = word if word in ("set", "where") else part
        if is_meant([word]) and part != "set":
            raise ValueError("RawUsage=0 must come after `set`")
    if any(unquoted(word[len(_KEY) :]) != "0" for word in words if is_meant([word])):
        raise ValueError("RawUsage can only be set to 0")
    if said.record != said.thing.record() or said.limits != wire.DbAssocMembers():
        raise ValueError("RawUsage cannot be combined with other changes; use a separate command")
    return said


def _of_associations(said: Sentence, cluster: wire.DbCluster) -> Wipe:
    """What is below an account goes with it."""
    there = (each for each in said.asked.items(Dbd.DBD_GET_ASSOCS, said.places()) if each.cluster == cluster.name)
    meant = [each for each in there if bool(each.user) == (said.kind == "user")]
    records = [wire.DbAssocMembers(id=each.id, cluster=each.cluster, acct=each.acct, user=each.user) for each in meant]
    names = [" ".join(filter(None, (each.cluster, each.acct, each.user, each.partition))) for each in meant]
    return Wipe(cluster, wire.DbUpdateObject(UpdateType.REMOVE_ASSOC_USAGE, records), names)


def _of_qos(said: Sentence, cluster: wire.DbCluster) -> Wipe:
    meant = said.asked.items(Dbd.DBD_GET_QOS, said.cond())
    records: list[Any] = [wire.DbQos(id=each.id, name=each.name) for each in meant]
    if cluster.rpc_version >= Version.V23_11:
        records = [wire.DbQosWithUsage(each, usage=wire.DbQosUsage(usage_raw="0")) for each in records]
    names = [f"{cluster.name} {each.name}" for each in meant]
    return Wipe(cluster, wire.DbUpdateObject(UpdateType.UPDATE_QOS_USAGE, records), names)
