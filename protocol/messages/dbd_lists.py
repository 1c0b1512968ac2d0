"""Accounting messages that consist of a list and a return code: add requests and query responses."""

from protocol.constants import DbdMessageType
from protocol.errno import Errno
from protocol.messages.accounting import DbAssocMembers, DbCluster, DbFederation, DbTresNoalloc, DbUser, DbWckey
from protocol.messages.accounting_qos import DbQos, DbRes
from protocol.messages.common import ConfigKeyPair
from protocol.messages.dbd_controller import DbdIdRc, DbdJobStart
from protocol.messages.dbd_jobs import DbJob
from protocol.messages.dbd_records import DbAccount, DbEvent, DbInstance, DbReservation, DbTxn
from protocol.schema import Field, Record, list_of, mem, message, string, u32

__all__ = [
    "DbdAccounts",
    "DbdAssocs",
    "DbdClusters",
    "DbdConfigPairs",
    "DbdEvents",
    "DbdFederations",
    "DbdIdRcs",
    "DbdInstances",
    "DbdJobStarts",
    "DbdJobs",
    "DbdLines",
    "DbdMessages",
    "DbdQosList",
    "DbdReservations",
    "DbdResources",
    "DbdTres",
    "DbdTxns",
    "DbdUsers",
    "DbdWckeys",
]


@message(DbdMessageType.DBD_ADD_ACCOUNTS, DbdMessageType.DBD_GOT_ACCOUNTS)
class DbdAccounts(Record):
    """A list of accounts to add, or returned by an accounting query."""

    items: list[DbAccount] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbAccount)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_ADD_TRES, DbdMessageType.DBD_GOT_TRES)
class DbdTres(Record):
    """A list of trackable resources (TRES) to add, or returned by an accounting query."""

    items: list[DbTresNoalloc] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbTresNoalloc)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_ADD_ASSOCS, DbdMessageType.DBD_GOT_ASSOCS, DbdMessageType.DBD_GOT_PROBS)
class DbdAssocs(Record):
    """A list of associations to add, or returned by a query. DBD_GOT_PROBS lists those with problems."""

    items: list[DbAssocMembers] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbAssocMembers)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_ADD_CLUSTERS, DbdMessageType.DBD_GOT_CLUSTERS)
class DbdClusters(Record):
    """A list of clusters to add, or returned by an accounting query."""

    items: list[DbCluster] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbCluster)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_ADD_FEDERATIONS, DbdMessageType.DBD_GOT_FEDERATIONS)
class DbdFederations(Record):
    """A list of federations to add, or returned by an accounting query."""

    items: list[DbFederation] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbFederation)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_ADD_RES, DbdMessageType.DBD_GOT_RES)
class DbdResources(Record):
    """A list of shared resources to add, or returned by an accounting query."""

    items: list[DbRes] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbRes)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_ADD_USERS, DbdMessageType.DBD_GOT_USERS)
class DbdUsers(Record):
    """A list of users to add, or returned by an accounting query."""

    items: list[DbUser] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbUser)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_GOT_EVENTS)
class DbdEvents(Record):
    """A list of node and cluster events returned by an accounting query."""

    items: list[DbEvent] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbEvent)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_GOT_JOBS, DbdMessageType.DBD_FIX_RUNAWAY_JOB)
class DbdJobs(Record):
    """A list of jobs returned by an accounting query, or of runaway jobs to fix."""

    items: list[DbJob] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbJob)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_GOT_LIST)
class DbdLines(Record):
    """Lines of text that describe the changed accounting records, for the client to print."""

    items: list[str | None] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(string)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_ADD_QOS, DbdMessageType.DBD_GOT_QOS)
class DbdQosList(Record):
    """A list of QOS records to add, or returned by an accounting query."""

    items: list[DbQos] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbQos)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_GOT_RESVS)
class DbdReservations(Record):
    """A list of reservations returned by an accounting query."""

    items: list[DbReservation] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbReservation)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_ADD_WCKEYS, DbdMessageType.DBD_GOT_WCKEYS)
class DbdWckeys(Record):
    """A list of wckeys to add, or returned by an accounting query."""

    items: list[DbWckey] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbWckey)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_GOT_TXN)
class DbdTxns(Record):
    """A list of transaction (audit) log entries returned by an accounting query."""

    items: list[DbTxn] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbTxn)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_GOT_CONFIG_KEYPAIRS)
class DbdConfigPairs(Record):
    """Configuration of the accounting daemon as names and values."""

    items: list[ConfigKeyPair] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(ConfigKeyPair)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_SEND_MULT_JOB_START)
class DbdJobStarts(Record):
    """A batch of DBD_JOB_START records in one message."""

    items: list[DbdJobStart] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbdJobStart)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_GOT_MULT_JOB_START)
class DbdIdRcs(Record):
    """The replies to a batch of DBD_JOB_START records."""

    items: list[DbdIdRc] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbdIdRc)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_SEND_MULT_MSG, DbdMessageType.DBD_GOT_MULT_MSG)
class DbdMessages(Record):
    """A batch of encoded accounting messages or replies. Each item is a message type and a body.

    Decode them with `protocol.dbd_nested.unpack_messages`.
    """

    items: list[bytes] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(mem)),
        Field("return_code", u32, means=Errno),
    )


@message(DbdMessageType.DBD_GOT_INSTANCES)
class DbdInstances(Record):
    """A list of cloud node instances returned by an accounting query."""

    items: list[DbInstance] | None = None
    return_code: int = 0

    WIRE = (
        Field("items", list_of(DbInstance)),
        Field("return_code", u32, means=Errno),
    )
