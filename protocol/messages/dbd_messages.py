"""Accounting messages for usage queries, modifications and connection control.

A modify request has a filter and a record with the new values. Fields that are NO_VAL or None stay unchanged.
"""

import msgspec

from protocol.constants import DbdMessageType
from protocol.messages.accounting import DbAssocMembers, DbCluster, DbFederation, DbUser, DbWckey
from protocol.messages.accounting_qos import DbQos, DbRes
from protocol.messages.dbd_cond import (
    DbAccountCond,
    DbAddAssocCond,
    DbAssocCond,
    DbClusterCond,
    DbFederationCond,
    DbQosCond,
    DbResCond,
    DbUserCond,
)
from protocol.messages.dbd_cond_history import DbJobCond
from protocol.messages.dbd_jobs import DbJob
from protocol.messages.dbd_records import DbAccount
from protocol.schema import Field, Record, array, epoch, message, string, u16

__all__ = [
    "DbdAccountCoords",
    "DbdAddAccounts",
    "DbdAddUsers",
    "DbdAssocUsage",
    "DbdClusterUsage",
    "DbdFini",
    "DbdGetConfig",
    "DbdModifyAccounts",
    "DbdModifyAssocs",
    "DbdModifyClusters",
    "DbdModifyFederations",
    "DbdModifyJob",
    "DbdModifyQos",
    "DbdModifyResources",
    "DbdModifyUsers",
    "DbdRollUsage",
    "DbdWckeyUsage",
]


@message(DbdMessageType.DBD_FINI)
class DbdFini(Record):
    """A request to commit, roll back or close an accounting connection (see `protocol.persist`)."""

    close_conn: int = 0
    commit: int = 0

    WIRE = (
        Field("close_conn", u16),
        Field("commit", u16),
    )


@message(DbdMessageType.DBD_ROLL_USAGE)
class DbdRollUsage(Record):
    """A request to roll up usage for a time period."""

    archive_data: int = 0
    end: int = 0
    start: int = 0

    WIRE = (
        Field("archive_data", u16),
        Field("end", epoch),
        Field("start", epoch),
    )


@message(DbdMessageType.DBD_GET_CONFIG)
class DbdGetConfig(Record):
    """A request for the accounting daemon's configuration, by file name up to 25.11."""

    config_name: str | None = None

    WIRE = (Field("config_name", string, until="25.11"),)


@message(DbdMessageType.DBD_ADD_ACCOUNT_COORDS, DbdMessageType.DBD_REMOVE_ACCOUNT_COORDS)
class DbdAccountCoords(Record):
    """A request to add or remove users as coordinators of accounts."""

    acct_list: list[str | None] = []
    cond: DbUserCond = msgspec.field(default_factory=DbUserCond)

    WIRE = (
        Field("acct_list", array(string)),
        Field("cond", DbUserCond),
    )


@message(DbdMessageType.DBD_GET_ASSOC_USAGE, DbdMessageType.DBD_GOT_ASSOC_USAGE)
class DbdAssocUsage(Record):
    """A query for an association's usage in a period, or its response with the usage in `rec`."""

    rec: DbAssocMembers = msgspec.field(default_factory=DbAssocMembers)
    start: int = 0
    end: int = 0

    WIRE = (
        Field("rec", DbAssocMembers),
        Field("start", epoch),
        Field("end", epoch),
    )


@message(DbdMessageType.DBD_GET_CLUSTER_USAGE, DbdMessageType.DBD_GOT_CLUSTER_USAGE)
class DbdClusterUsage(Record):
    """A query for a cluster's usage in a period, or its response with the usage in `rec`."""

    rec: DbCluster = msgspec.field(default_factory=DbCluster)
    start: int = 0
    end: int = 0

    WIRE = (
        Field("rec", DbCluster),
        Field("start", epoch),
        Field("end", epoch),
    )


@message(DbdMessageType.DBD_GET_WCKEY_USAGE, DbdMessageType.DBD_GOT_WCKEY_USAGE)
class DbdWckeyUsage(Record):
    """A query for a wckey's usage in a period, or its response with the usage in `rec`."""

    rec: DbWckey = msgspec.field(default_factory=DbWckey)
    start: int = 0
    end: int = 0

    WIRE = (
        Field("rec", DbWckey),
        Field("start", epoch),
        Field("end", epoch),
    )


@message(DbdMessageType.DBD_MODIFY_ACCOUNTS)
class DbdModifyAccounts(Record):
    """A request to apply the values in `rec` to the accounts that match `cond`."""

    cond: DbAccountCond = msgspec.field(default_factory=DbAccountCond)
    rec: DbAccount = msgspec.field(default_factory=DbAccount)

    WIRE = (
        Field("cond", DbAccountCond),
        Field("rec", DbAccount),
    )


@message(DbdMessageType.DBD_MODIFY_ASSOCS)
class DbdModifyAssocs(Record):
    """A request to apply the values in `rec` to the associations that match `cond`."""

    cond: DbAssocCond = msgspec.field(default_factory=DbAssocCond)
    rec: DbAssocMembers = msgspec.field(default_factory=DbAssocMembers)

    WIRE = (
        Field("cond", DbAssocCond),
        Field("rec", DbAssocMembers),
    )


@message(DbdMessageType.DBD_MODIFY_CLUSTERS)
class DbdModifyClusters(Record):
    """A request to apply the values in `rec` to the clusters that match `cond`."""

    cond: DbClusterCond = msgspec.field(default_factory=DbClusterCond)
    rec: DbCluster = msgspec.field(default_factory=DbCluster)

    WIRE = (
        Field("cond", DbClusterCond),
        Field("rec", DbCluster),
    )


@message(DbdMessageType.DBD_MODIFY_FEDERATIONS)
class DbdModifyFederations(Record):
    """A request to apply the values in `rec` to the federations that match `cond`."""

    cond: DbFederationCond = msgspec.field(default_factory=DbFederationCond)
    rec: DbFederation = msgspec.field(default_factory=DbFederation)

    WIRE = (
        Field("cond", DbFederationCond),
        Field("rec", DbFederation),
    )


@message(DbdMessageType.DBD_MODIFY_JOB)
class DbdModifyJob(Record):
    """A request to apply the values in `rec` to the finished jobs that match `cond`."""

    cond: DbJobCond = msgspec.field(default_factory=DbJobCond)
    rec: DbJob = msgspec.field(default_factory=DbJob)

    WIRE = (
        Field("cond", DbJobCond),
        Field("rec", DbJob),
    )


@message(DbdMessageType.DBD_MODIFY_QOS)
class DbdModifyQos(Record):
    """A request to apply the values in `rec` to the QOS records that match `cond`."""

    cond: DbQosCond = msgspec.field(default_factory=DbQosCond)
    rec: DbQos = msgspec.field(default_factory=DbQos)

    WIRE = (
        Field("cond", DbQosCond),
        Field("rec", DbQos),
    )


@message(DbdMessageType.DBD_MODIFY_RES)
class DbdModifyResources(Record):
    """A request to apply the values in `rec` to the shared resources that match `cond`."""

    cond: DbResCond = msgspec.field(default_factory=DbResCond)
    rec: DbRes = msgspec.field(default_factory=DbRes)

    WIRE = (
        Field("cond", DbResCond),
        Field("rec", DbRes),
    )


@message(DbdMessageType.DBD_MODIFY_USERS)
class DbdModifyUsers(Record):
    """A request to apply the values in `rec` to the users that match `cond`."""

    cond: DbUserCond = msgspec.field(default_factory=DbUserCond)
    rec: DbUser = msgspec.field(default_factory=DbUser)

    WIRE = (
        Field("cond", DbUserCond),
        Field("rec", DbUser),
    )


@message(DbdMessageType.DBD_ADD_ACCOUNTS_COND)
class DbdAddAccounts(Record):
    """A request to add accounts together with their associations."""

    cond: DbAddAssocCond = msgspec.field(default_factory=DbAddAssocCond)
    rec: DbAccount = msgspec.field(default_factory=DbAccount)

    WIRE = (
        Field("cond", DbAddAssocCond),
        Field("rec", DbAccount),
    )


@message(DbdMessageType.DBD_ADD_USERS_COND)
class DbdAddUsers(Record):
    """A request to add users together with their associations."""

    cond: DbAddAssocCond = msgspec.field(default_factory=DbAddAssocCond)
    rec: DbUser = msgspec.field(default_factory=DbUser)

    WIRE = (
        Field("cond", DbAddAssocCond),
        Field("rec", DbUser),
    )
