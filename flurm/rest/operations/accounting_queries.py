"""The read-only /slurmdb operations, which query job history and the registry."""

from collections.abc import Callable
from operator import attrgetter
from typing import Any, NamedTuple

from flurm.net.persistent import connect_to_accounting
from flurm.net.transport import for_config
from flurm.rest.calls import OMITTED, ApiCall, Operation, Result
from flurm.rest.codecs import EMPTY_LIST, Codec
from flurm.rest.operations.cluster import PING_ROWS, measure_ping
from flurm.rest.record_codec import ListOf, RecordCodec, Row, whole_record
from flurm.rest.request_context import ApiError
from flurm.rest.tables import filters, registry
from flurm.rest.tables.common import TRES_COUNT, parse_job_selector
from flurm.rest.tables.configuration import SLURMDBD_CONF
from flurm.rest.tables.history import ACCOUNTING_JOB, INSTANCE
from flurm.rest.tables.statistics import ACCOUNTING_STATISTICS
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno


class EntityType(NamedTuple):
    """A type of accounting record, such as users or QOS, and how to query it.

    Attributes:
        key: The JSON key of a list of these records.
        codec: The codec of one record.
        msg_type: The slurmdbd message that fetches the records.
        query: The codec of the filter.
        name_field: The dotted attribute of the filter that selects records by name.
    """

    key: str
    codec: Codec
    msg_type: int
    query: RecordCodec
    name_field: str = ""

    @property
    def rows(self) -> tuple[Row]:
        """The JSON field definitions of a REST response that lists accounting records of this type."""
        return (Row(self.key, ListOf(self.codec)),)

    def name_filter(self, name: Any, cond: Any = None) -> Any:
        """Return a slurmdbd filter that selects one record by name, modifying `cond` if it is given."""
        cond, (*parents, field) = cond or self.query.factory(), self.name_field.split(".")
        if field == "id_list" and not name.isdecimal():
            field = "name_list"
        setattr(attrgetter(*parents)(cond) if parents else cond, field, [name])
        return cond

    def name_from_path(self, call: ApiCall) -> str:
        """Return the record name in the call's path. A QOS may be given by ID, unless that is another's name."""
        if self is QOS and call.name.isdecimal() and call.name not in call.context.qos.values():
            return {str(qos_id): name for qos_id, name in call.context.qos.items()}.get(call.name, call.name)
        return call.name

    def get(self, call: ApiCall) -> Result:
        """Fetch the accounting records of this type that a REST request's path and query select."""
        return self.fetch(call, self.name_filter(self.name_from_path(call), call.query) if call.name else call.query)

    def fetch(self, call: ApiCall, cond: Any) -> Result:
        """Fetch the accounting records that match a filter as a REST result, and warn if there are none."""
        if not (records := call.fetch_records(self.msg_type, cond)):
            call.context.warn(f"found no {self.key}")
        return {self.key: records}


JOBS = EntityType("jobs", ACCOUNTING_JOB, Dbd.DBD_GET_JOBS_COND, filters.JOBS, "step_list")
ACCOUNTS = EntityType("accounts", registry.ACCOUNT, Dbd.DBD_GET_ACCOUNTS, filters.ACCOUNTS, "assoc_cond.acct_list")
USERS = EntityType("users", registry.USER_RECORD, Dbd.DBD_GET_USERS, filters.USERS, "assoc_cond.user_list")
ASSOCIATIONS = EntityType("associations", registry.ASSOCIATION, Dbd.DBD_GET_ASSOCS, filters.ASSOCIATIONS)
QOS = EntityType("qos", registry.QOS_RECORD, Dbd.DBD_GET_QOS, filters.QOS, "name_list")
CLUSTERS = EntityType("clusters", registry.CLUSTER, Dbd.DBD_GET_CLUSTERS, filters.CLUSTERS, "cluster_list")
WCKEYS = EntityType("wckeys", registry.WCKEY, Dbd.DBD_GET_WCKEYS, filters.WCKEYS, "id_list")
TRES = EntityType("TRES", TRES_COUNT, Dbd.DBD_GET_TRES, RecordCodec("tres_condition", factory=wire.DbTresCond))
INSTANCES = EntityType("instances", INSTANCE, Dbd.DBD_GET_INSTANCES, filters.INSTANCES)
ENTITY_TYPES = (CLUSTERS, TRES, ACCOUNTS, USERS, QOS, WCKEYS, ASSOCIATIONS, JOBS)


def _get_jobs(call: ApiCall) -> Result:
    """Fetch the accounting records of the job in the path, or of the jobs that match the query."""
    cond = call.query
    if call.name:
        try:
            cond = JOBS.name_filter(parse_job_selector(call.name))
        except ValueError as error:
            raise ApiError(f"job_id: {error}", source="job_id") from None
    elif cond == JOBS.query.factory():  # Without any filter, times are truncated to today, as with `sacct -T`.
        cond.flags = 0
    cond.cluster_list = cond.cluster_list or [call.config.cluster_name]
    return JOBS.fetch(call, cond)


def _get_users(call: ApiCall) -> Result:
    """Fetch users, with the accounts that they coordinate only if `with_coords` is set."""
    result = USERS.get(call)
    # FLURM's accounting service always returns these accounts.
    if not call.query.with_coords:
        for user in result["users"]:
            user.coord_accts = None
    return result


def _export_config(call: ApiCall) -> Result:
    """Fetch all clusters, TRES, accounts, users, QOS, wckeys and associations."""
    options = {"with_assocs": True, "with_coords": True, "with_raw_qos": True}
    result = {}
    for key, entity in _REGISTRY_TYPES.items():
        supported = {row.key: True for row in entity.query.rows if row.key in options}
        result[key] = call.fetch_records(entity.msg_type, entity.query.read(supported, call.context))
    return result


def _get_instances(call: ApiCall) -> Result:
    """Fetch the matching cloud instances, omitting the response key if there are none."""
    return {"instances": INSTANCES.get(call)["instances"] or OMITTED}


def _get_instance(call: ApiCall) -> Result:
    """Fetch one cloud instance. Raises ApiError if several match."""
    if (result := _get_instances(call))["instances"] is not OMITTED and (count := len(result["instances"])) > 1:
        raise ApiError(
            f"the filter matches {count} instances; it must match exactly one", Errno.ESLURM_DATA_AMBIGUOUS_QUERY
        )
    return result


def _get_association(call: ApiCall) -> Result:
    """Fetch the matching associations, and warn if there is more than one."""
    if (count := len((result := ASSOCIATIONS.get(call))["associations"])) > 1:
        call.context.warn(f"the filter matches {count} associations; narrow it to one, or use associations/")
    return result


def _get_dbd_config(call: ApiCall) -> Result:
    """Fetch the accounting service's slurmdbd.conf settings. Raises ApiError if it predates 26.05."""
    if not isinstance(
        response := call.accounting_rpc(Dbd.DBD_GET_CONFIG, wire.DbdGetConfig("slurmdbd.conf")), wire.DbdConf
    ):
        raise ApiError("this endpoint requires slurmdbd 26.05 or newer", Errno.ESLURM_NOT_SUPPORTED)
    return {"slurmdbd_conf": response}


def _ping(call: ApiCall) -> Result:
    """Ping each accounting server."""

    def make_probe(address: tuple[str, int]) -> Callable[[], object]:
        """Return a function that opens and closes a connection to an accounting server."""
        return lambda: connect_to_accounting(
            [address], call.config.cluster_name, call.signer, check=call.check_server, transport=for_config(call.config)
        ).close()

    names = {(entry.host, entry.port): entry.name for entry in call.config.all_controllers}
    servers = enumerate(call.accounting_servers())
    return {
        "pings": [
            measure_ping(names.get(address) or address[0], index, make_probe(address)) for index, address in servers
        ]
    }


def _get_statistics(call: ApiCall) -> Result:
    """Fetch the accounting service's statistics (DBD_GET_STATS) for a REST response."""
    return {"statistics": call.accounting_rpc(Dbd.DBD_GET_STATS)}


def _get_operation(route: str, name: str, summary: str, entity: EntityType) -> Operation:
    """Build the REST GET endpoint that fetches accounting records of one type, such as users."""
    return Operation(f"GET {route}", f"get_{name}", summary, entity.get, entity.rows, entity.query)


_REGISTRY_TYPES = {entity.key.lower(): entity for entity in ENTITY_TYPES if entity is not JOBS}
CONFIG_ROWS = (
    *(Row(key, ListOf(entity.codec)) for key, entity in _REGISTRY_TYPES.items()),
    Row("instances", EMPTY_LIST, whole_record, until=44),
)
_INSTANCE_CODECS = INSTANCES.rows, INSTANCES.query
_ASSOCIATION_CODECS = ASSOCIATIONS.rows, ASSOCIATIONS.query
_PINGS = (Row("pings", ListOf(RecordCodec("slurmdbd_ping", *PING_ROWS))),)

OPERATIONS = (
    Operation("GET jobs/", "get_jobs", "List job and step accounting records", _get_jobs, JOBS.rows, JOBS.query),
    Operation("GET job/{job_id}", "get_job", "Get a job's accounting record", _get_jobs, JOBS.rows),
    _get_operation("accounts/", "accounts", "List accounts", ACCOUNTS),
    _get_operation("account/{account_name}", "account", "Get an account", ACCOUNTS),
    Operation("GET users/", "get_users", "List users", _get_users, USERS.rows, USERS.query),
    Operation("GET user/{name}", "get_user", "Get a user", _get_users, USERS.rows, USERS.query),
    _get_operation("associations/", "associations", "List associations and their limits", ASSOCIATIONS),
    Operation("GET association/", "get_association", "Get an association", _get_association, *_ASSOCIATION_CODECS),
    _get_operation("qos/", "qos", "List QOS and their limits", QOS),
    _get_operation("qos/{qos}", "single_qos", "Get a QOS", QOS),
    _get_operation("clusters/", "clusters", "List clusters", CLUSTERS),
    _get_operation("cluster/{cluster_name}", "cluster", "Get a cluster", CLUSTERS),
    _get_operation("wckeys/", "wckeys", "List workload characterization keys (wckeys)", WCKEYS),
    _get_operation("wckey/{id}", "wckey", "Get a wckey", WCKEYS),
    _get_operation("tres/", "tres", "List trackable resources (TRES)", TRES),
    Operation("GET instances/", "get_instances", "List cloud node instances", _get_instances, *_INSTANCE_CODECS),
    Operation("GET instance/", "get_instance", "Get a cloud node instance", _get_instance, *_INSTANCE_CODECS),
    Operation(
        "GET conf",
        "get_conf",
        "Get the accounting daemon's configuration",
        _get_dbd_config,
        (Row("slurmdbd_conf", SLURMDBD_CONF),),
        since=45,
    ),
    Operation(
        "GET config",
        "get_config",
        "Export clusters, accounts, users, associations and QOS",
        _export_config,
        CONFIG_ROWS,
    ),
    Operation("GET ping/", "get_ping", "Ping the accounting daemons", _ping, _PINGS, since=42),
    Operation(
        "GET diag/",
        "get_diag",
        "Get accounting RPC statistics",
        _get_statistics,
        (Row("statistics", ACCOUNTING_STATISTICS),),
    ),
)
