"""What the keeper of accounts is asked: jobs of the past, and everything in the registry."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import Any, NamedTuple

from flurm.net.persistent import connect
from flurm.rest.calls import LEFT_OUT, Call, Operation, Result
from flurm.rest.kinds import NO_LIST, Kind
from flurm.rest.operations.cluster import PING_ROWS, pinged
from flurm.rest.scene import Failure
from flurm.rest.shapes import Many, Row, Shape, whole_record
from flurm.rest.tables import filters, registry
from flurm.rest.tables.common import AMOUNT, job_named
from flurm.rest.tables.configuration import KEEPER
from flurm.rest.tables.history import INSTANCE, PAST_JOB
from flurm.rest.tables.statistics import ACCOUNTING_STATISTICS
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno

__all__ = [
    "ACCOUNTS",
    "ASSOCIATIONS",
    "CLUSTERS",
    "EVERYTHING",
    "JOBS",
    "OPERATIONS",
    "QOS",
    "THINGS",
    "TRES",
    "USERS",
    "WCKEYS",
    "Things",
]


class Things(NamedTuple):
    """A kind of record: the key of its list, its shape, the message that asks for it, its filter, and the field of that
    filter in which names stand."""

    key: str
    kind: Kind
    question: int
    query: Shape
    names: str = ""

    @property
    def rows(self) -> tuple[Row]:
        """Of an answer that lists them."""
        return (Row(self.key, Many(self.kind)),)

    def named(self, name: Any, cond: Any = None) -> Any:
        """A filter that means this one alone."""
        cond, (*outer, field) = cond or self.query.make(), self.names.split(".")
        if field == "id_list" and not name.isdecimal():
            field = "name_list"
        setattr(attrgetter(*outer)(cond) if outer else cond, field, [name])
        return cond

    def in_path(self, call: Call) -> str:
        """The name of the one that a path means. A QOS may stand there by its number, unless another is called so."""
        if self is QOS and call.name.isdecimal() and call.name not in call.scene.qos.values():
            return {str(number): name for number, name in call.scene.qos.items()}.get(call.name, call.name)
        return call.name

    def get(self, call: Call) -> Result:
        """Those that a call's path and query mean."""
        return self.found(call, self.named(self.in_path(call), call.query) if call.name else call.query)

    def found(self, call: Call, cond: Any) -> Result:
        """Those that a filter means."""
        if not (records := call.listed(self.question, cond)):
            call.scene.warn(f"found no {self.key}")
        return {self.key: records}


JOBS = Things("jobs", PAST_JOB, Dbd.DBD_GET_JOBS_COND, filters.JOBS, "step_list")
ACCOUNTS = Things("accounts", registry.ACCOUNT, Dbd.DBD_GET_ACCOUNTS, filters.ACCOUNTS, "assoc_cond.acct_list")
USERS = Things("users", registry.USER_RECORD, Dbd.DBD_GET_USERS, filters.USERS, "assoc_cond.user_list")
ASSOCIATIONS = Things("associations", registry.ASSOCIATION, Dbd.DBD_GET_ASSOCS, filters.ASSOCIATIONS)
QOS = Things("qos", registry.QOS_RECORD, Dbd.DBD_GET_QOS, filters.QOS, "name_list")
CLUSTERS = Things("clusters", registry.CLUSTER, Dbd.DBD_GET_CLUSTERS, filters.CLUSTERS, "cluster_list")
WCKEYS = Things("wckeys", registry.WCKEY, Dbd.DBD_GET_WCKEYS, filters.WCKEYS, "id_list")
TRES = Things("TRES", AMOUNT, Dbd.DBD_GET_TRES, Shape("tres_condition", make=wire.DbTresCond))
INSTANCES = Things("instances", INSTANCE, Dbd.DBD_GET_INSTANCES, filters.INSTANCES)
THINGS = (CLUSTERS, TRES, ACCOUNTS, USERS, QOS, WCKEYS, ASSOCIATIONS, JOBS)


def _jobs(call: Call) -> Result:
    cond = call.query
    if call.name:
        try:
            cond = JOBS.named(job_named(call.name))
        except ValueError as error:
            raise Failure(f"job_id: {error}", source="job_id") from None
    elif cond == JOBS.query.make():  # without any wish times are cut to today, as by `sacct -T`
        cond.flags = 0
    cond.cluster_list = cond.cluster_list or [call.config.cluster_name]
    return JOBS.found(call, cond)


def _users(call: Call) -> Result:
    """FLURM's keeper tells what they coordinate whether or not it is asked to."""
    found = USERS.get(call)
    if not call.query.with_coords:
        for user in found["users"]:
            user.coord_accts = None
    return found


def _everything(call: Call) -> Result:
    wishes = {"with_assocs": True, "with_coords": True, "with_raw_qos": True}
    found = {}
    for key, things in _ALL.items():
        known = {row.key: True for row in things.query.rows if row.key in wishes}
        found[key] = call.listed(things.question, things.query.read(known, call.scene))
    return found


def _instances(call: Call) -> Result:
    return {"instances": INSTANCES.get(call)["instances"] or LEFT_OUT}


def _instance(call: Call) -> Result:
    if (found := _instances(call))["instances"] is not LEFT_OUT and (count := len(found["instances"])) > 1:
        raise Failure(
            f"the filter matches {count} instances; it must match exactly one", Errno.ESLURM_DATA_AMBIGUOUS_QUERY
        )
    return found


def _association(call: Call) -> Result:
    if (count := len((found := ASSOCIATIONS.get(call))["associations"])) > 1:
        call.scene.warn(f"the filter matches {count} associations; narrow it to one, or use associations/")
    return found


def _configuration(call: Call) -> Result:
    if not isinstance(answer := call.ask_keeper(Dbd.DBD_GET_CONFIG, wire.DbdGetConfig("slurmdbd.conf")), wire.DbdConf):
        raise Failure("this endpoint requires slurmdbd 26.05 or newer", Errno.ESLURM_NOT_SUPPORTED)
    return {"slurmdbd_conf": answer}


def _ping(call: Call) -> Result:
    def ask(address: tuple[str, int]) -> Callable[[], object]:
        return lambda: connect([address], call.config.cluster_name, call.signer, check=call.check_server).close()

    names = {(each.host, each.port): each.name for each in call.config.all_controllers}
    known = enumerate(call.keepers())
    return {"pings": [pinged(names.get(address) or address[0], place, ask(address)) for place, address in known]}


def _diag(call: Call) -> Result:
    return {"statistics": call.ask_keeper(Dbd.DBD_GET_STATS)}


def _listing(route: str, name: str, about: str, things: Things) -> Operation:
    return Operation(f"GET {route}", f"get_{name}", about, things.get, things.rows, things.query)


_ALL = {each.key.lower(): each for each in THINGS if each is not JOBS}
EVERYTHING = (
    *(Row(key, Many(each.kind)) for key, each in _ALL.items()),
    Row("instances", NO_LIST, whole_record, until=44),
)
_OF_CLOUDS = INSTANCES.rows, INSTANCES.query
_OF_PLACES = ASSOCIATIONS.rows, ASSOCIATIONS.query
_PINGS = (Row("pings", Many(Shape("slurmdbd_ping", *PING_ROWS))),)

OPERATIONS = (
    Operation("GET jobs/", "get_jobs", "List job and step accounting records", _jobs, JOBS.rows, JOBS.query),
    Operation("GET job/{job_id}", "get_job", "Get a job's accounting record", _jobs, JOBS.rows),
    _listing("accounts/", "accounts", "List accounts", ACCOUNTS),
    _listing("account/{account_name}", "account", "Get an account", ACCOUNTS),
    Operation("GET users/", "get_users", "List users", _users, USERS.rows, USERS.query),
    Operation("GET user/{name}", "get_user", "Get a user", _users, USERS.rows, USERS.query),
    _listing("associations/", "associations", "List associations and their limits", ASSOCIATIONS),
    Operation("GET association/", "get_association", "Get an association", _association, *_OF_PLACES),
    _listing("qos/", "qos", "List QOS and their limits", QOS),
    _listing("qos/{qos}", "single_qos", "Get a QOS", QOS),
    _listing("clusters/", "clusters", "List clusters", CLUSTERS),
    _listing("cluster/{cluster_name}", "cluster", "Get a cluster", CLUSTERS),
    _listing("wckeys/", "wckeys", "List workload characterization keys (wckeys)", WCKEYS),
    _listing("wckey/{id}", "wckey", "Get a wckey", WCKEYS),
    _listing("tres/", "tres", "List trackable resources (TRES)", TRES),
    Operation("GET instances/", "get_instances", "List cloud node instances", _instances, *_OF_CLOUDS),
    Operation("GET instance/", "get_instance", "Get a cloud node instance", _instance, *_OF_CLOUDS),
    Operation(
        "GET conf",
        "get_conf",
        "Get the accounting daemon's configuration",
        _configuration,
        (Row("slurmdbd_conf", KEEPER),),
        since=45,
    ),
    Operation(
        "GET config", "get_config", "Export clusters, accounts, users, associations and QOS", _everything, EVERYTHING
    ),
    Operation("GET ping/", "get_ping", "Ping the accounting daemons", _ping, _PINGS, since=42),
    Operation(
        "GET diag/", "get_diag", "Get accounting RPC statistics", _diag, (Row("statistics", ACCOUNTING_STATISTICS),)
    ),
)
