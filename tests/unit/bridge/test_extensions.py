"""Encoding and authorization of FLURM's own requests. The cases come from their table, so new requests are covered."""

import errno
from itertools import filterfalse
from types import SimpleNamespace

import pytest

from flurm.bridge import extensions
from flurm.bridge.authorization import Role
from flurm.bridge.context import Context
from flurm.bridge.replies import rc_response
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.controller.gateway import allowed
from flurm.core.effects import Done, Rejected
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.versions import NEWEST_VERSION
from flurm.node.daemon import requests as node_requests
from protocol import data_sets, job_copies, pauses
from protocol import extensions as table
from protocol.auth import Authenticator, NoneSigner
from protocol.constants import MessageType
from protocol.directory_cleanup import Request
from protocol.errno import Errno
from protocol.gpu_samples import GpuReport
from protocol.host_accounts import AccountReport
from protocol.job_copies import CopyReport, CountSingleCopies, FindFiles, FindHolders, GetJobCopies, JobFiles, SendAgain
from protocol.job_output import JobOutputRequest
from protocol.job_waits import AwaitJob, AwaitOutput
from protocol.leases import LeaseRequest
from protocol.messages import ForwardData
from protocol.node_health import HealthChecks, HealthReport
from protocol.notifications import ProbeRequest
from protocol.personal_credentials import IssueRequest, RedeemRequest, RevokeRequest
from protocol.quotas import QuotaRequest
from protocol.read_batch import Item
from protocol.run_messages import TimeLeft, TimeLeftQuery
from protocol.versions import NEWEST

ALICE, SLURM = 1001, 64030
OPEN_ROLES = (Role.ANY_USER, Role.OWNER)
DIGEST = "0" * 64
ON_THE_WIRE = [
    (HealthReport("n1"), "health", b'{"node":"n1","problems":null,"was_in_service":true}'),
    (GpuReport("n1", 1, ()), "gpusamples", b'{"node":"n1","sequence":1,"samples":[]}'),
    (AccountReport("n1", "node", ()), "accounts",
        b'{"host":"n1","role":"node","accounts":[],"revision":0,"problems":{},"digest":""}'),
    (table.ListGpus(), "gpus", b""),
    (LeaseRequest("n1", "boot"), "lease", b'{"node":"n1","holder":"boot","frozen_s":{},"released":[]}'),
    (TimeLeftQuery(1, 2), "run", b'{"type":"TimeLeftQuery","job_id":1,"run":2}'),
    (table.GetJobRuns(7), "runs/7", b""),
    (table.GetJobRuns(7, whole_array=True), "runs/7/array", b""),
    (table.GetRetainedJob(7), "retained/7", b""),
    (table.FindNamedJobs("a"), "named", b'{"name":"a"}'),
    (AwaitJob(7, 1, "end", 9), "await", b'{"job_id":7,"task_id":1,"until":"end","wait_ms":9,"run":null}'),
    (AwaitOutput(7, 0, "stdout", 1, 2, 9), "awaitoutput",
        b'{"job_id":7,"run":0,"stream":"stdout","offset":1,"known_bytes":2,"wait_ms":9}'),
    (pauses.Pause("7_1"), "pause", b'{"job":"7_1"}'),
    (pauses.Continue("7"), "continue", b'{"job":"7"}'),
    (pauses.Drain("n1"), "drain", b'{"nodes":"n1","reason":"drained","moves":false,"reboots":false,"is_forced":false}'),
    (pauses.StartsAtBoot(), "startsatboot", b""),
    (FindHolders("n1"), "holders", b'{"node":"n1","in_use":[]}'),
    (CopyReport("n1", [], 1, 0, ""), "copied", b'{"node":"n1","directories":[],"jobs":1,"single":0,"reason":""}'),
    (GetJobCopies(7), "copies/7", b""),
    (CountSingleCopies(), "singlecopies", b""),
    (table.ListQuotas(), "quotas", b""),
    (QuotaRequest("user", "a", {}), "setquota",
        b'{"scope":"user","name":"a","amounts":{},"force":false,"dry_run":false}'),
    (table.LoginAudit(1, "i", "s"), "login", b'{"uid":1,"issuer":"i","subject":"s"}'),
    (ProbeRequest("a"), "notify", b'{"type":"test","name":"a"}'),
    (data_sets.ListData(), "data", b'{"type":"ListData","of_all_users":false}'),
    (data_sets.ListFullDisks(), "fulldisks", b""),
    (data_sets.ListDamagedDisks(), "damageddisks", b""),
    (data_sets.ListLeftovers(), "leftovers", b""),
    (SendAgain(7, "", "n1"), "sendagain", b'{"job_id":7,"name":"","holder":"n1"}'),
    (FindFiles([JobFiles(7, "a.0", 0, True)]), "hasfiles", b'{"files":[[7,"a.0",0,true,""]]}'),
    (data_sets.ListUsedVersions("n1"), "storage", b'{"type":"ListUsedVersions","node":"n1"}'),
    (table.MayConvertFiles(), "convert", b""),
    (table.LookAtOwnDirectory(table.LookAtDirectory("/p")), "look", b'{"look":{"path":"/p","words":null,"homes":[]}}'),
    (table.LocateGateways(), "gateway", b""),
    (table.GetFaultTolerance(), "tolerance", b""),
    (IssueRequest(DIGEST), "code", f'{{"digest":"{DIGEST}","user":null}}'.encode()),
    (RedeemRequest(DIGEST, DIGEST, ""), "redeem",
        f'{{"code_digest":"{DIGEST}","digest":"{DIGEST}","label":""}}'.encode()),
    (RevokeRequest(["a"]), "credentials", b'{"type":"revoke","ids":["a"]}'),
    (table.Logout(1, 2000), "logout/1/2000", b""),
    (HealthChecks(), "health", b'{"mounts":[],"disks":[],"min_free_mib":0,"gpus":0,"timeout_s":30,"gpu_indexes":[],'
        b'"is_in_service":true}'),
    (table.PromptRenewal(), "lease", b""),
    (table.LookAtDirectory("/p", ("a",), ("/h",)), "look", b'{"path":"/p","words":["a"],"homes":["/h"]}'),
    (data_sets.UseDataCopy(DIGEST[:24], b"x"), f"data/{DIGEST[:24]}", b"x"),
    (data_sets.CacheData(DIGEST[:24]), f"cache/{DIGEST[:24]}", b""),
    (TimeLeft(1, 2, None), "run", b'{"type":"TimeLeft","job_id":1,"run":2,"left_s":null}'),
    (JobOutputRequest(7, "stdout", 0), "output/7/stdout/0", b""),
    (JobOutputRequest(7, "stderr", 9, True, True), "output/7/stderr/9/third-party/status", b""),
    (table.OpenTunnel(7, True, b"{}"), "tunnel/7/batch", b"{}"),
    (table.StoredCopy("job-7-ab.0", b"x"), "copy/job-7-ab.0", b"x"),
    (job_copies.PinFiles("k", 7), "pin", b'{"key":"k","job_id":7}'),
    (data_sets.ReportDamagedSnapshots("c1", "t"), "damagedcode", b'{"controller":"c1","text":"t"}'),
    (table.CopiedOutput("n1", b"x"), "copiedoutput/n1", b"x"),
    (table.CopyFiles(7, "", b"x"), "files/7/", b"x"),
    (table.CopyFiles(7, "job-7-ab", b"x"), "files/7/job-7-ab", b"x"),
    (table.ReadCurves(["job-7-ab"], "m"), "curves",
        b'{"directory_names":["job-7-ab"],"path":"m","max_buckets":0,"work_s":1,"max_curves":50,"only":""}'),
    (table.ReadEvents("job-7-ab", {"e": 1}), "events", b'{"directory_name":"job-7-ab","sizes":{"e":1}}'),
    (table.ReadJobFiles(["job-7-ab"], "m"), "gather", b'{"directory_names":["job-7-ab"],"path":"m"}'),
    (table.ReadBatch([Item("a", b"x")], 9), "batch", b'{"items":[["a","eA=="]],"max_bytes":9}'),
    (table.CleanDirectories(5, Request()), "clean/5",
        b'{"after":"","delete":[],"job_ids":[],"for_copies":false}'),
]  # fmt: skip
"""Each request with the address and data that running daemons and clients of the previous release use."""
ROWS = [*table.TO_CONTROLLER.values(), *table.TO_NODE.values()]


def example_of(row):
    return table.encode_request(next(request for request, *_ in ON_THE_WIRE if isinstance(request, row.request)))


def send(record, uid):
    cluster = Cluster(settings=Settings(slurm_user_id=SLURM), machine_version=NEWEST_VERSION)
    authority = Authenticator(NoneSigner(0, 0, "host"), privileged_uids=frozenset({0, SLURM}))
    return extensions.forward_data(record, Context(cluster, NEWEST, uid, uid, 1000, authority=authority))


def is_open_to_users(row):
    return extensions.PERMISSIONS[row.callers].role in OPEN_ROLES


@pytest.fixture
def accepting_handlers(monkeypatch):
    monkeypatch.setattr(extensions, "HANDLERS", dict.fromkeys(extensions.HANDLERS, lambda request, context: Done()))


@pytest.mark.parametrize(("message", "address", "data"), ON_THE_WIRE, ids=[row[1] for row in ON_THE_WIRE])
def test_request_keeps_its_encoding(message, address, data):
    record = ForwardData(f"/dev/null/flurm-{address}", len(data), data)
    (row,) = (row for row in ROWS if isinstance(message, row.request))
    assert table.encode_request(message) == record
    assert row in (table.find_extension(rows, record) for rows in (table.TO_CONTROLLER, table.TO_NODE))
    assert table.decode_request(row, record) == message


@pytest.mark.parametrize("row", [row for row in ROWS if row.arguments], ids=lambda row: row.name)
def test_every_field_travels_in_the_address_or_as_data(row):
    assert {argument.field for argument in row.arguments} == set(row.request.__match_args__) - {"data"}


def test_every_request_has_one_handler():
    assert {row.request for row in table.TO_CONTROLLER.values()} == set(extensions.HANDLERS)
    assert {row.request for row in table.TO_NODE.values()} == set(node_requests.EXTENSION_HANDLERS)


def test_gateway_relays_only_the_expected_extensions():
    relayed = [*allowed.CONTROLLER_EXTENSIONS.values(), *allowed.NODE_EXTENSIONS.values()]
    names = "gpus runs retained tolerance quotas notify credentials output files gather clean"
    names += " copy copiedoutput holders copies singlecopies pin named"
    names += " data cache batch fulldisks damageddisks leftovers pause continue drain curves events await awaitoutput"
    assert {row.name for row in relayed} == set(names.split())


def test_only_the_expected_extensions_are_open_to_users():
    open_to_users = {name for name, row in table.TO_CONTROLLER.items() if is_open_to_users(row)}
    assert open_to_users == {
        "/dev/null/flurm-data",
        "/dev/null/flurm-gateway",
        "/dev/null/flurm-await",
        "/dev/null/flurm-pause",
        "/dev/null/flurm-continue",
        "/dev/null/flurm-look",
        "/dev/null/flurm-tolerance",
        "/dev/null/flurm-code",
        "/dev/null/flurm-credentials",
        "/dev/null/flurm-logout/",
        "/dev/null/flurm-runs/",
        "/dev/null/flurm-retained/",
        "/dev/null/flurm-holders",
        "/dev/null/flurm-copies/",
        "/dev/null/flurm-named",
        "/dev/null/flurm-singlecopies",
        "/dev/null/flurm-fulldisks",
        "/dev/null/flurm-damageddisks",
        "/dev/null/flurm-leftovers",
        "/dev/null/flurm-gpus",
        "/dev/null/flurm-quotas",
        "/dev/null/flurm-notify",
    }


@pytest.mark.usefixtures("accepting_handlers")
@pytest.mark.parametrize("row", list(filterfalse(is_open_to_users, table.TO_CONTROLLER.values())), ids=lambda r: r.name)
def test_users_do_not_reach_a_restricted_handler(row):
    refusal = Rejected(extensions.PERMISSIONS[row.callers].error)
    assert [send(example_of(row), uid) for uid in (ALICE, SLURM, 0)] == [refusal, Done(), Done()]


@pytest.mark.usefixtures("accepting_handlers")
@pytest.mark.parametrize(
    "record",
    [
        ForwardData("/dev/null/flurm-runs/x"),
        ForwardData("/dev/null/flurm-runs/1/other"),
        ForwardData("/dev/null/flurm-lease", 1, b"{"),
        table.encode_request(ProbeRequest("a" * (32 << 10))),
    ],
    ids=["not a number", "unknown flag", "not JSON", "too long"],
)
def test_malformed_request_reaches_no_handler(record):
    assert send(record, 0)[1].return_code == errno.EBADMSG


def test_command_explains_a_request_that_the_controller_does_not_know():
    def refuse(msg_type, record):
        raise RpcError(errno.EINVAL)

    with pytest.raises(CommandError, match="must be upgraded first"):
        ask(refuse, table.ListQuotas())


def test_reply_of_another_type_is_an_rpc_error():
    with pytest.raises(RpcError):
        ask(lambda *_: table.encode_reply("text")[1], table.ListQuotas())


@pytest.mark.usefixtures("accepting_handlers")
@pytest.mark.parametrize(
    "address", [None, "", "/tmp/x", "/dev/null/flurm-x", "/dev/null/flurm-run/1", "/dev/null/flurm-run1"]
)
def test_unknown_address_reaches_no_handler(address):
    assert send(ForwardData(address), 0) == rc_response(errno.EINVAL)


def test_logout_concerns_only_the_caller():
    assert send(table.encode_request(table.Logout(1, 2000)), ALICE).command.user_id == ALICE


def exchange_of(row, uid):
    frame = SimpleNamespace(msg_type=MessageType.REQUEST_FORWARD_DATA)
    return SimpleNamespace(frame=frame, record=example_of(row), identity=SimpleNamespace(uid=uid))


@pytest.mark.parametrize("uid", [0, ALICE])
def test_flurmd_opens_a_tunnel_only_for_the_owner(uid):
    exchange = exchange_of(table.TO_NODE["/dev/null/flurm-tunnel/"], uid)
    response = node_requests.serve_request(exchange, SimpleNamespace(call=lambda *_: ALICE + 1))
    assert response == node_requests.rc_response(Errno.ESLURM_USER_ID_MISSING)


CHECKED_BY_HANDLER = [
    "look",
    "tunnel",
    "gather",
    "curves",
    "events",
    "copy",
    "copiedoutput",
    "pin",
    "data",
    "cache",
    "batch",
    "awaitoutput",
]


@pytest.mark.parametrize(
    "row", [row for row in table.TO_NODE.values() if row.name not in CHECKED_BY_HANDLER], ids=lambda r: r.name
)
def test_flurmd_refuses_other_users(row, monkeypatch):
    monkeypatch.setattr(node_requests.job_output, "output_owner", lambda request, caller, system: ALICE + 1)
    monkeypatch.setattr(node_requests.job_files, "directory_owner", lambda request, caller, system: ALICE + 1)
    system = SimpleNamespace(env=SimpleNamespace(settings=SimpleNamespace(trusted_uids={0})))
    responses = [node_requests.authorize_request(exchange_of(row, uid), system) for uid in (ALICE, 0)]
    assert responses == [node_requests.rc_response(Errno.ESLURM_USER_ID_MISSING), None]
