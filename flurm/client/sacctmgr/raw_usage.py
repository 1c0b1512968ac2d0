"""`sacctmgr modify ... set RawUsage=0`: resets the usage that counts toward fair share and minute limits.

Controllers hold this usage. The accounting server only resolves the accounts, users or QOS and the controller's
address.
"""

from typing import Any, NamedTuple

from flurm.client.accounting.connection import AccountingClient, strip_quotes
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.sacctmgr.changes import NothingChangedError
from flurm.client.sacctmgr.parser import ParsedCommand
from flurm.core.records.name_case import ascii_lower
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType
from protocol.dbd_constants import UpdateType
from protocol.versions import NEWEST, Version

_KEY = "rawusage="


class UsageReset(NamedTuple):
    """A `RawUsage=0` reset for one cluster, with display names of the affected associations or QOS."""

    cluster: wire.DbCluster
    update: wire.DbUpdateObject
    names: list[str]

    def send(self, controller: ControllerClient) -> None:
        """Send the reset to the cluster's controller. Raises ValueError if it is refused."""
        message, version = wire.AccountingUpdate([self.update]), min(self.cluster.rpc_version, NEWEST)
        try:
            controller.for_cluster(self.cluster).request(MessageType.ACCOUNTING_UPDATE_MSG, message, version=version)
        except RpcError as error:
            raise ValueError(f"cannot reset the usage on cluster {self.cluster.name}: {error}") from error


def sets_raw_usage(args: list[str]) -> bool:
    """Return whether the arguments contain `RawUsage=`."""
    return any(arg.lower().startswith(_KEY) for arg in args)


def plan_resets(args: list[str], client: AccountingClient) -> list[UsageReset]:
    """Build the resets for `sacctmgr modify ... set RawUsage=0` on the named or the local cluster.

    Raises `NothingChangedError`, ValueError or `PersistentRpcError`.
    """
    command = _parse_args(args, client)
    names = command.filters.get("clusters") or [client.cluster]
    clusters = [
        item for item in client.fetch_items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(0, names)) if item.control_port
    ]
    if missing := {*names} - {item.name for item in clusters}:
        raise ValueError(f"cluster '{min(missing)}' has no registered controller")
    resets = [(_qos_reset if command.kind == "qos" else _association_reset)(command, item) for item in clusters]
    if not any(item.names for item in resets):
        raise NothingChangedError(" Nothing modified")
    return [item for item in resets if item.names]


def _parse_args(args: list[str], client: AccountingClient) -> ParsedCommand:
    """Parse a modify command and check that it only sets `RawUsage=0`."""
    command = ParsedCommand("modify", [arg for arg in args if not sets_raw_usage([arg])], client)
    if command.kind not in ("account", "user", "qos") or command.entity.name_filter not in command.filters:
        raise ValueError("specify the accounts, users or QOS whose usage to reset")
    clause = "where"
    for arg in map(ascii_lower, args):
        clause = arg if arg in ("set", "where") else clause
        if sets_raw_usage([arg]) and clause != "set":
            raise ValueError("RawUsage=0 must come after `set`")
    if any(strip_quotes(arg[len(_KEY) :]) != "0" for arg in args if sets_raw_usage([arg])):
        raise ValueError("RawUsage can only be set to 0")
    if command.record != command.entity.make_record() or command.limits != wire.DbAssocMembers():
        raise ValueError("RawUsage cannot be combined with other changes; use a separate command")
    return command


def _association_reset(command: ParsedCommand, cluster: wire.DbCluster) -> UsageReset:
    """Build the `RawUsage=0` reset for the selected associations on one cluster.

    Resetting an account includes its descendants.
    """
    on_cluster = (
        assoc
        for assoc in command.client.fetch_items(Dbd.DBD_GET_ASSOCS, command.assoc_cond())
        if assoc.cluster == cluster.name
    )
    selected = [assoc for assoc in on_cluster if bool(assoc.user) == (command.kind == "user")]
    records = [
        wire.DbAssocMembers(id=assoc.id, cluster=assoc.cluster, acct=assoc.acct, user=assoc.user) for assoc in selected
    ]
    names = [" ".join(filter(None, (assoc.cluster, assoc.acct, assoc.user, assoc.partition))) for assoc in selected]
    return UsageReset(cluster, wire.DbUpdateObject(UpdateType.REMOVE_ASSOC_USAGE, records), names)


def _qos_reset(command: ParsedCommand, cluster: wire.DbCluster) -> UsageReset:
    """Build the `RawUsage=0` reset for the selected QOS on one cluster."""
    selected = command.client.fetch_items(Dbd.DBD_GET_QOS, command.cond())
    records: list[Any] = [wire.DbQos(id=qos.id, name=qos.name) for qos in selected]
    if cluster.rpc_version >= Version.V23_11:
        records = [wire.DbQosWithUsage(qos, usage=wire.DbQosUsage(usage_raw="0")) for qos in records]
    names = [f"{cluster.name} {qos.name}" for qos in selected]
    return UsageReset(cluster, wire.DbUpdateObject(UpdateType.UPDATE_QOS_USAGE, records), names)
