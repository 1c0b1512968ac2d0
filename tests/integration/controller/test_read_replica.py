"""The read replica gives the controller's own answers, and its failures lose nothing."""

import itertools
import os
import re
import signal
import time
from contextlib import contextmanager

import msgspec
import psutil
import pytest

from actors.read_replica.feeder import ReplicaFeeder
from flurm import tls
from flurm.cli.debug import tree
from flurm.client.connection import client_from_config
from flurm.client.sacct import command as sacct
from flurm.client.sacctmgr import command as sacctmgr
from flurm.config.managed.cache import CACHE_FILE, ClusterConfig
from flurm.controller.read_replica import demand, listings
from flurm.controller.read_replica.messages import FEEDER, REPLICA, Read
from flurm.net import rpc, transport
from flurm.net.server.tls_connections import ServerIdentity
from flurm.otp import debug
from flurm.otp.isolation import os_process
from flurm.tls.issuing import issue_for_host
from protocol import messages as wire
from protocol.auth import Signer
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.versions import NEWEST, Version
from tests.support.controller.in_process import client_of, http_get
from tests.support.faults.daemons import RpcClient, RpcRejectedError
from tests.support.rest.server import OTHER, SLURM, USER, RestServer
from tests.support.waiting import wait_until
from tests.support.web.harness import WebClient
from tests.thorough import thorough_only

JOBS = 520
"""Enough for a listing that the replica writes to the socket, and for a job export."""
NOBODY = 65534
REQUESTS = {
    MessageType.REQUEST_JOB_INFO: wire.JobInfoRequest(),
    MessageType.REQUEST_JOB_USER_INFO: wire.UserJobsRequest(user_id=NOBODY),
    MessageType.REQUEST_JOB_STEP_INFO: wire.StepInfoRequest(step_id=wire.StepId(job_id=NO_VAL, step_id=NO_VAL)),
    MessageType.REQUEST_NODE_INFO: wire.NodeInfoRequest(),
    MessageType.REQUEST_JOB_STATE: wire.JobStateRequest(),
    MessageType.REQUEST_PRIORITY_FACTORS: wire.PriorityFactorsRequest(),
    MessageType.REQUEST_SHARE_INFO: wire.SharesRequest(),
    MessageType.REQUEST_ASSOC_MGR_INFO: wire.AssocMgrInfoRequest(flags=7),
}


@contextmanager
def running(directory, mode="always", **settings):
    with RestServer.running(directory, read_replica=mode, priority_type="priority/multifactor", **settings) as server:
        server.env = server.application.system.env
        if mode == "always":
            await_replica(server)
        yield server


def await_replica(server):
    wait_until(lambda: server.env.read_replica.is_ready, 60)
    return server.application.system.find(REPLICA).state.pid


def submit(server, count):
    client = client_of(server.application)
    return [
        client.submit("true", name=f"job {number}", comment="c" * 1000, work_dir="/w" * 400) for number in range(count)
    ]


def client(server, uid, version=Version.V24_11):
    signer = Signer(server.env.authority.signer.key, uid, uid)
    return RpcClient(("127.0.0.1", server.config.slurmctld_port), signer, version)


def recorded_jobs(server):
    return list(map(int, server.run_command(sacct, "-a -X -n -P -o JobIDRaw").split()))


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with running(tmp_path_factory.mktemp("replica")) as server:
        server.run_command(sacctmgr, "-i add account lab")
        server.run_command(sacctmgr, f"-i add user {USER} account=lab")
        server.submit(USER), server.submit(OTHER, partition="secret")
        submit(server, JOBS)
        wait_until(lambda: all(job.reason.name != "NONE" for job in server.env.published.cluster.jobs.values()))
        yield server


@pytest.fixture
def answers(server, monkeypatch):
    """The names of the functions that the replica has run."""
    names, system = [], server.application.system
    send_request, on_response = system.send_request, ReplicaFeeder._on_response
    functions = {}

    def recording_send(process, target, request, tag):
        if target == REPLICA and isinstance(request, Read):
            functions[id(tag)] = request.function.__name__
        send_request(process, target, request, tag)

    def recording_response(feeder, response, state):
        if (name := functions.pop(id(response.tag), None)) and not response.value.has_failed:
            names.append(name)
        on_response(feeder, response, state)

    monkeypatch.setattr(system, "send_request", recording_send)
    monkeypatch.setattr(ReplicaFeeder, "_on_response", recording_response)
    return names


def with_and_without_replica(server, monkeypatch, read):
    from_replica = read()
    with monkeypatch.context() as patch:
        patch.setattr(server.env.read_replica, "is_available", lambda: False)
        return from_replica, read()


def test_every_listing_has_a_request_here():
    assert REQUESTS.keys() == listings.LISTINGS.keys()


@pytest.mark.parametrize("uid", [os.getuid(), NOBODY])
@pytest.mark.parametrize("version", [Version.V22_05, NEWEST])
@pytest.mark.parametrize("msg_type", REQUESTS)
@pytest.mark.deselect(
    when=lambda msg_type, version, **_: (msg_type.name, version) == ("REQUEST_JOB_STATE", Version.V22_05)
)
def test_listing_equals_the_controllers(server, answers, monkeypatch, msg_type, version, uid):
    def read():
        return re.sub(
            r"last_(update|backfill)=\d+", "", repr(client(server, uid, version).request(msg_type, REQUESTS[msg_type]))
        )

    from_replica, from_controller = with_and_without_replica(server, monkeypatch, read)
    assert "build_reply" in answers
    assert from_replica == from_controller


def test_long_listing_goes_straight_to_the_client_with_a_valid_signature(server, answers):
    user = client(server, os.getuid(), Version.V22_05)
    response = rpc.call(user.address, MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(), version=user.version,
                        signer=user.signer)  # fmt: skip
    assert len(response.body.jobs) > JOBS
    wait_until(lambda: "send_reply" in answers)


def test_controller_answers_if_the_replica_has_lost_a_kept_body(server, monkeypatch):
    ask = server.env.read_replica.ask
    monkeypatch.setattr(
        server.env.read_replica, "ask", lambda f, first, *rest: ask(f, "other" if rest else first, *rest)
    )
    assert len(client(server, os.getuid()).jobs()) > JOBS


@pytest.fixture
def encrypted(server, tmp_path, monkeypatch):
    """A transport that reaches the controller through TLS, as that of another host of a joined cluster does."""
    authority = tls.CertificateAuthority.from_issued(tls.new_authority("lab", now_s=time.time(), days=1))
    (tmp_path / "tls").mkdir()
    (tmp_path / transport.AUTHORITIES_FILE).write_bytes(authority.pem)
    (tmp_path / CACHE_FILE).write_bytes(msgspec.json.encode(ClusterConfig(uses_tls=True)))
    (identity := tmp_path / "host.pem").write_bytes(issue_for_host(authority, "node", "h", now_s=time.time(), days=1))
    monkeypatch.setattr(server.env.listener, "identity", ServerIdentity(identity, identity))
    monkeypatch.setattr(transport, "stays_on_host", lambda connection: False)
    yield (secure := transport.ClusterTransport(tmp_path))
    while connection := secure.take_idle(("127.0.0.1", server.config.slurmctld_port)):
        connection.close()


@pytest.mark.parametrize("is_lost", [False, True])
def test_long_listing_reaches_a_tls_client_whose_connection_stays_open(server, encrypted, monkeypatch, is_lost):
    ask, sent = server.env.read_replica.ask, []

    def ask_and_record(function, token, *rest):
        answer = ask(function, "other" if is_lost else token, *rest)
        sent.append(answer.value)
        return answer

    monkeypatch.setattr(server.env.read_replica, "ask", ask_and_record)
    user = client(server, os.getuid(), Version.V22_05)
    response = rpc.call(user.address, MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(), version=user.version,
                        signer=user.signer, transport=encrypted)  # fmt: skip
    assert len(response.body.jobs) > JOBS
    wait_until(lambda: sent)  # The client can have the reply before the replica reports on it.
    assert (sent, encrypted.idle_count) == ([not is_lost], 1)


@pytest.mark.parametrize("path", ["/", "/?user=nobody&sort=name", "/nodes", "/partitions", "/reservations", "/usage"])
@pytest.mark.parametrize("user", [None, USER])
def test_page_equals_the_controllers(server, answers, monkeypatch, path, user):
    browser = WebClient(server.config.http_port, user and server.token(user))
    pages = with_and_without_replica(server, monkeypatch, lambda: re.sub(r"\d+", "0", browser.get(path).text))
    assert "_render_in_replica" in answers
    assert pages[0] == pages[1]


def test_page_error_and_live_updates_come_from_the_replica(server, answers):
    browser = WebClient(server.config.http_port)
    assert browser.get("/?state=nonsense").status == 400
    with browser.events("/") as events:
        assert "job 1" in next(data for kind, data in events if kind == "parts")["main"]
    assert browser.get("/timetable").status == 200
    wait_until(lambda: "_forecast_in_replica" in answers)
    assert answers.count("_render_in_replica") == 2


def test_rest_listing_and_job_metrics_come_from_the_replica(server, answers):
    pending = len(server.client().request("GET", f"{SLURM}/jobs").json["jobs"])
    assert pending == server.job_count()
    assert f"flurm_jobs_pending {pending - 1}.0" in http_get(server.application, "/metrics")[1]  # One is hidden.
    assert {"build_reply", "_list_cluster_metrics"} <= set(answers)


def test_user_sees_each_acknowledged_change_at_once(server):
    user = client(server, NOBODY)
    for _ in range(20):
        job_id = user.submit("true", user_id=NOBODY, group_id=NOBODY)
        listed = user.request(MessageType.REQUEST_JOB_USER_INFO, wire.UserJobsRequest(user_id=NOBODY))
        assert listed.jobs[-1].job_id == job_id
    assert recorded_jobs(server)[-1] == job_id


def test_unchanged_listing_is_reported_until_a_job_changes(server):
    user = client(server, NOBODY)

    def poll_twice():
        last_update = user.request(MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest()).last_update
        try:
            user.request(MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(last_update=last_update))
        except RpcRejectedError as error:
            return error.code == Errno.SLURM_NO_CHANGE_IN_DATA and last_update

    last_update = wait_until(poll_twice)
    (job_id,) = submit(server, 1)
    listed = user.request(MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(last_update=last_update))
    assert listed.jobs[-1].job_id == job_id


def test_idle_replica_encodes_new_jobs_and_stores_their_history(server, answers):
    submit(server, 1)
    system = server.application.system
    wait_until(lambda: debug.get_status(system, REPLICA).state["listed"] >= server.job_count() - 1)
    assert len(recorded_jobs(server)) == server.job_count()
    assert "store_batches" in answers


def test_no_listing_waits_for_a_replica_that_a_hot_upgrade_holds_up(server):
    system = server.application.system
    debug.suspend(system, REPLICA)
    try:
        system.code_epoch += 1
        job_id = submit(server, 1)[0]
        assert job_id in client(server, os.getuid()).jobs()
    finally:
        debug.resume(system, REPLICA)
    await_replica(server)


def test_flurm_tree_shows_the_replicas_os_process(server):
    def lines(row):
        yield tree._format_process(row | {"messages_per_s": 0, "memory": 0})
        yield from itertools.chain.from_iterable(map(lines, row["children"]))

    pid = await_replica(server)
    [line] = [line for line in lines(server.application.system.tree()[0]) if line.startswith(REPLICA)]
    assert f"OS process {pid} " in line
    assert "serves listings" in line


def test_private_data_applies_in_the_replica(tmp_path):
    with running(tmp_path, extra_toml='[flurm.slurm]\nPrivateData = "jobs,nodes"\n') as server:
        own, _ = server.submit(USER), server.submit(OTHER)
        assert list(client(server, NOBODY).jobs()) == [own]
        assert WebClient(server.config.http_port).get("/").jobs == []
        with pytest.raises(RpcRejectedError):
            client(server, NOBODY).request(MessageType.REQUEST_NODE_INFO, wire.NodeInfoRequest())


def kill_feeder(server, pid):
    os.kill(pid, signal.SIGSTOP)
    submit(server, 5)
    server.application.system.kill(FEEDER)


def kill_state_manager(server, pid):
    server.application.system.kill("flurm_state_manager")
    wait_until(lambda: server.application.system.epoch("flurm_queue_manager") == 2)


FAULTS = {
    "killed": lambda server, pid: os.kill(pid, signal.SIGKILL),
    "frozen": lambda server, pid: os.kill(pid, signal.SIGSTOP),
    "feeder killed": kill_feeder,
    "state manager killed": kill_state_manager,
}


@thorough_only
@pytest.mark.parametrize(
    "fault", [name if name == "frozen" else pytest.param(name, marks=thorough_only) for name in FAULTS]
)
def test_fault_loses_no_job_and_no_history_record(tmp_path, monkeypatch, fault):
    monkeypatch.setattr(os_process, "MAX_MISSED_TICKS", 3)
    with running(tmp_path) as server:
        submit(server, 20)
        FAULTS[fault](server, await_replica(server))
        last = submit(server, 20)[-1]
        assert list(client(server, os.getuid()).jobs()) == recorded_jobs(server) == list(range(1, last + 1))
        await_replica(server)
        last = submit(server, 5)[-1]
        assert list(client(server, os.getuid()).jobs()) == recorded_jobs(server) == list(range(1, last + 1))


@thorough_only
def test_stop_with_a_frozen_replica_saves_all_records(tmp_path):
    with running(tmp_path) as server:
        os.kill(pid := await_replica(server), signal.SIGSTOP)
        submitted = submit(server, 10)
    assert not psutil.pid_exists(pid)
    with running(tmp_path, "never") as server:
        assert recorded_jobs(server) == submitted


@thorough_only
def test_replica_stores_job_scripts_in_the_history(tmp_path, capfd):
    with running(tmp_path, extra_toml='[flurm.slurm]\nAccountingStoreFlags = "job_script"\n') as server:
        job_id = client_of(server.application).submit("echo kept")
        assert sacct.run(["-B", "-j", str(job_id)], lambda: client_from_config(server.config)) == 0
        assert "echo kept" in capfd.readouterr().out


@thorough_only
def test_replica_starts_when_the_queue_grows_and_stops_when_it_has_shrunk(tmp_path, monkeypatch):
    monkeypatch.setattr(demand, "MIN_JOBS", 5)
    monkeypatch.setattr(demand, "IDLE_S", 0.5)
    with running(tmp_path, "auto") as server:
        system = server.application.system
        wait_until(lambda: system.find(FEEDER).handled > 1)
        assert system.epoch(REPLICA) == 0
        submit(server, 5)
        pid = await_replica(server)
        monkeypatch.setattr(demand, "MIN_JOBS", 100)
        wait_until(lambda: not psutil.pid_exists(pid))
        assert recorded_jobs(server) == [1, 2, 3, 4, 5]
