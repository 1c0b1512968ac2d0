"""Tests of authentication and isolation of accounting sessions on a controller's port."""

import contextlib
import gc
import re
import socket
import time
import weakref

import pytest

from flurm.accounting.history import jobs
from flurm.controller.accounting.embedded import EmbeddedBackend
from flurm.net.persistent import PersistentRpcError, connect_to_accounting
from flurm.net.rpc import UnreachableError
from protocol import messages as w
from protocol.auth import MungeKey, Signer
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PersistType
from protocol.persist import PersistClient, PersistTarget
from protocol.versions import NEWEST
from tests.support.controller.in_process import running_controller
from tests.support.controller.three_controllers import KEY, ThreeControllers
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    with running_controller(tmp_path_factory.mktemp("controller")) as application:
        yield application


def open_session(controller, uid=71001, key=None):
    signer = Signer(key or controller.system.env.authority.signer.key, uid, uid)
    return connect_to_accounting([controller.listener.address], "test", signer)


def is_served(connection):
    """Return whether a simple query on the connection gets the expected reply."""
    return connection.ask(Dbd.DBD_GET_TRES, w.DbTresCond()).items[0].type == "cpu"


def test_wrong_key_or_malformed_handshake_is_rejected(controller):
    with pytest.raises(PersistentRpcError, match="authentication"):
        open_session(controller, 0, MungeKey(b"another" * 9))
    with socket.create_connection(controller.listener.address, 10) as raw:
        raw.sendall((5).to_bytes(4) + (6500).to_bytes(2) + b"???")
        assert b"Invalid request to open" in raw.recv(1000)


def test_connection_limit_is_per_user(controller, monkeypatch):
    monkeypatch.setattr("flurm.accounting.session.MAX_SESSIONS_PER_USER", 2)
    with contextlib.ExitStack() as stack:
        assert all(is_served(stack.enter_context(open_session(controller))) for _ in range(2))
        with pytest.raises(PersistentRpcError, match="Too many connections"):
            open_session(controller)
        assert is_served(stack.enter_context(open_session(controller, 71002)))
    wait_until(lambda: not controller.system.env.accounts.clients)


def test_out_of_range_time_and_foreign_controller_event_are_rejected(controller):
    with open_session(controller, 0) as root:
        with pytest.raises(PersistentRpcError, match="cannot be processed"):
            root.ask(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond(with_usage=1, usage_start=1 << 60))
        with pytest.raises(PersistentRpcError, match="requires flurmdbd"):
            root.ask(Dbd.DBD_JOB_START, w.DbdJobStart())
        assert is_served(root)


def test_killed_session_closes_only_its_own_connection(controller):
    wait_until(lambda: not controller.system.env.accounts.clients)
    with open_session(controller) as first:
        assert is_served(first)
        for process in controller.system.processes():
            if re.search(r"session\b", process.label, re.IGNORECASE):
                controller.system.kill(process.pid)
        wait_until(lambda: not controller.system.env.accounts.clients)
        with pytest.raises(UnreachableError):
            is_served(first)
    with open_session(controller) as second:
        assert is_served(second)


def test_job_query_stops_when_its_client_disconnects(controller, monkeypatch):
    batches = []

    def disconnect_during_batch(search, keys):
        if not batches:
            client._socket.shutdown(socket.SHUT_RDWR)
            wait_until(search._txn.has_disconnected)
        batches.append(keys)
        return []

    monkeypatch.setattr(jobs._JobSearch, "find_keys", lambda *_: [(1, 1, "test")] * 3 * jobs.FETCH_BATCH_SIZE)
    monkeypatch.setattr(jobs._JobSearch, "load_jobs", disconnect_during_batch)
    with open_session(controller) as client, pytest.raises(UnreachableError):
        client.ask(Dbd.DBD_GET_JOBS_COND, w.DbJobCond())
    wait_until(lambda: not controller.system.env.accounts.clients)
    assert len(batches) == 1


def test_failed_job_query_is_freed_without_the_cycle_collector(tmp_path, monkeypatch):
    """A controller freezes its heap during long queries, so a cycle through the exception would keep their data."""
    searches = []

    def fail(search, selection):
        searches.append(weakref.ref(search))
        raise PersistentRpcError(1, "too many jobs")

    monkeypatch.setattr(jobs._JobSearch, "find_keys", fail)
    with ThreeControllers(tmp_path) as cluster, contextlib.ExitStack() as stack:
        stack.callback(gc.enable)
        gc.disable()
        with (
            connect_to_accounting([(cluster.hosts["c1"], cluster.port)], "three", Signer(MungeKey(KEY), 0, 0)) as root,
            pytest.raises(PersistentRpcError, match="too many jobs"),
        ):
            root.ask(Dbd.DBD_GET_JOBS_COND, w.DbJobCond())
        wait_until(lambda: [search() for search in searches] == [None], 5)


def test_replayed_handshake_is_rejected_by_every_controller(tmp_path, monkeypatch):
    spend, spent = EmbeddedBackend._mark_credential_used, []
    monkeypatch.setattr(EmbeddedBackend, "_mark_credential_used", lambda *args: spent.append(spend(*args)) or b"")
    with ThreeControllers(tmp_path) as cluster:
        init = w.PersistInit(cluster_name="three", persist_type=PersistType.DBD)
        handshake = PersistClient(PersistTarget.ACCOUNTING, NEWEST).initiate(
            init, Signer(MungeKey(KEY), 0, 0), time.time()
        )

        def is_refused(name):
            with socket.create_connection((cluster.hosts[name], cluster.port), 10) as raw:
                raw.sendall(handshake)
                return b"authentication" in raw.recv(1000)

        assert not is_refused("c2")
        wait_until(lambda: len(spent) == 2)
        assert all(map(is_refused, cluster.hosts))
