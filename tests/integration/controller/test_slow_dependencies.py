"""A slow job_submit plugin, name service or client delays only the requests that depend on it."""

import contextlib
import os
import pwd
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from flurm.controller.job_submit.chain import MAX_QUEUED
from flurm.net import rpc
from flurm.slurm import name_service
from protocol.auth import MungeKey, Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import JobInfoRequest
from tests.support.controller.in_process import running_controller
from tests.support.faults.daemons import RpcClient, RpcRejectedError
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

KEY = b"a key for slow surroundings, too" * 2
ALICE = 5001


def run_controller_with_key(directory, **settings):
    (directory / "munge.key").write_bytes(KEY)
    (directory / "munge.key").chmod(0o600)
    return running_controller(directory, munge_key=directory / "munge.key", **settings)


def client_of(application, uid=None):
    uid, gid = (os.getuid(), os.getgid()) if uid is None else (uid, uid)
    return RpcClient(application.listener.address, Signer(MungeKey(KEY), uid, gid))


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    with run_controller_with_key(tmp_path_factory.mktemp("slow")) as started:
        yield started


def test_slow_user_lookup_does_not_block_other_users(application, monkeypatch):
    alice, real_getpwuid = client_of(application, ALICE), pwd.getpwuid
    lookups, release = [], threading.Event()

    def slow_getpwuid(uid):
        if uid == ALICE:
            lookups.append(uid)
            release.wait(30)
        return real_getpwuid(uid)

    monkeypatch.setattr(pwd, "getpwuid", slow_getpwuid)
    name_service.clear_cache()
    with ThreadPoolExecutor(12) as threads:
        try:
            jobs = [threads.submit(alice.submit, "true", priority=0, user_id=ALICE, group_id=ALICE) for _ in range(12)]
            wait_until(lambda: len(lookups) == 12)
            assert client_of(application).submit("true", priority=0)
        finally:
            release.set()
    assert len({job.result() for job in jobs}) == 12


def test_clients_that_do_not_read_responses_do_not_block_others(application):
    client = client_of(application)
    for _ in range(40):
        client.submit("true", priority=0, comment="x" * 1000)
    for listening in application.listener._sockets.values():
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    with contextlib.ExitStack() as readers:
        for _ in range(12):
            reader = readers.enter_context(socket.socket())
            reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            reader.connect(client.address)
            request = MessageType.REQUEST_JOB_INFO, JobInfoRequest(), client.version, client.signer, time.time()
            reader.sendall(rpc.make_request(*request))
        wait_until(lambda: application.system.env.service.pool.blocked == 12, timeout_s=8)
        client.ping(timeout_s=2)


def test_reconfigure_clears_group_cache(application, monkeypatch):
    assert not name_service.has_group(os.getuid(), 4321)
    monkeypatch.setattr(os, "getgrouplist", lambda _name, gid: [gid, 4321])
    try:
        assert not name_service.has_group(os.getuid(), 4321)
        client_of(application).request(MessageType.REQUEST_RECONFIGURE)
        assert name_service.has_group(os.getuid(), 4321)
    finally:
        name_service.clear_cache()


@thorough_only
def test_reads_are_served_while_slow_hook_backs_up_submissions(tmp_path):
    def try_submit(client):
        try:
            return client.submit("true", priority=0)
        except RpcRejectedError as refusal:
            assert refusal.code == Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF
            return None

    (tmp_path / "job_submit.py").write_text("import time\ndef job_submit(job, partitions, uid): time.sleep(0.4)\n")
    with (
        run_controller_with_key(tmp_path, job_submit_plugins=["python"]) as application,
        ThreadPoolExecutor(80) as threads,
    ):
        client, service = client_of(application), application.system.env.service
        jobs = [threads.submit(try_submit, client) for _ in range(80)]
        wait_until(lambda: service.refused.get("overloaded", 0) >= 80 - 2 * MAX_QUEUED)
        client.ping(timeout_s=2)
        assert not all(job.done() for job in jobs)
        assert {job.result() for job in jobs} - {None} == set(client.jobs()) != set()
