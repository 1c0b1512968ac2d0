"""No RPC lets an unauthenticated client or an ordinary user change state that belongs to others.

The RPCs come from the controller's dispatch table (`flurm.bridge.requests.TABLE`), so new ones are covered
automatically.
"""

import secrets

import pytest

from flurm.bridge.requests import TABLE
from flurm.net import rpc
from protocol.auth import MungeKey, Signer
from protocol.codec import body_class
from protocol.constants import MESSAGE_BOUNDS
from protocol.errno import Errno
from protocol.schema import Record, string
from protocol.versions import Version
from tests.support.faults.daemons import Daemons, RpcClient, RpcRejectedError

USER = 65534
REQUESTS = tuple(sorted(TABLE))
PROTECTED_STATE_EXPR = """[
    [repr((job.id, job.spec, job.state, job.priority, job.hold, job.allocation, job.dependencies, job.restarts))
        for job in cluster().jobs.values() if job.spec.user_id == 0],
    sorted(repr(node) for node in cluster().nodes.values()),
    sorted(repr(each) for each in cluster().partitions.values()),
    repr((cluster().settings, cluster().triggers, cluster().join_tokens, cluster().closed, cluster().fingerprint)),
]"""


@pytest.fixture(scope="module")
def cluster():
    with Daemons() as cluster:
        cluster.wait_for_node()
        yield cluster


def make_targeted_record(record_type, names):
    """Build a record that refers to the job, node or partition in `names` in every field that can."""
    record = record_type()
    string_fields = {field.name for field in record_type.WIRE if getattr(field, "type", None) is string}
    for name in record.__struct_fields__:
        value = getattr(record, name)
        if isinstance(value, Record):
            setattr(record, name, make_targeted_record(type(value), names))
        elif name.endswith("job_id") and name not in string_fields:
            setattr(record, name, int(names["job"]))
        elif name in string_fields:
            setattr(
                record,
                name,
                next((names[keyword] for keyword in ("job", "node", "part") if keyword in name), names["else"]),
            )
    return record


def send_request(cluster, key, msg_type, names):
    """Send an RPC and return its error number or response body, or None if the connection is closed."""
    oldest, newest = MESSAGE_BOUNDS.get(msg_type, (Version.V24_11, Version.V24_11))
    version, record_type = min(max(Version.V24_11, oldest), newest), body_class(msg_type)
    record = None if record_type is None else make_targeted_record(record_type, names)
    try:
        return RpcClient(cluster.address, Signer(key, USER, USER), version).request(msg_type, record)
    except RpcRejectedError as error:
        return error.code
    except rpc.UnreachableError:
        return None


def test_unauthenticated_client_can_read_and_change_nothing(cluster):
    names = {"job": str(cluster.client.submit("true", priority=0)), "node": "n1", "part": "debug", "else": "name"}
    before, key = cluster.evaluate(PROTECTED_STATE_EXPR), MungeKey(secrets.token_bytes(64))
    responses = {send_request(cluster, key, msg_type, names) for msg_type in REQUESTS}
    assert responses <= {Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR, None}
    assert cluster.evaluate(PROTECTED_STATE_EXPR) == before


@pytest.mark.parametrize("filler", ["name", "1", "ALL", "debug"])
def test_user_cannot_change_state_owned_by_others(cluster, filler):
    waiting, running = cluster.client.submit("true", priority=0), cluster.client.submit("sleep 60")
    cluster.wait_until("it runs", lambda: cluster.client.jobs()[running].job_state == 1)
    node = next(iter(cluster.evaluate("list(cluster().nodes)")))
    before = cluster.evaluate(PROTECTED_STATE_EXPR)
    for job in (waiting, running):
        names = {"job": str(job), "node": node, "part": "debug", "else": filler}
        for msg_type in REQUESTS:
            send_request(cluster, cluster.signer.key, msg_type, names)
    assert cluster.evaluate(PROTECTED_STATE_EXPR) == before
    cluster.client.ping()
