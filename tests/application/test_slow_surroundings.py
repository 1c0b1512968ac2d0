"""A site's script, its directory or a client that is slow holds up those who need it, and nobody else."""

import contextlib
import os
import pwd
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from actors.net.job_submit.chain import MOST_IN_LINE
from flurm.bridge import users
from flurm.net import rpc
from protocol.auth import MungeKey, Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import JobInfoRequest
from tests.application.controllers import running, until
from tests.faults.daemons import Client, Refused
from tests.thorough import thorough_only

KEY = b"a key for slow surroundings, too" * 2
ALICE = 5001


def controller(place, **keys):
    (place / "munge.key").write_bytes(KEY)
    (place / "munge.key").chmod(0o600)
    return running(place, munge_key=place / "munge.key", **keys)


def client_of(application, uid=None):
    uid, gid = (os.getuid(), os.getgid()) if uid is None else (uid, uid)
    return Client(application.listener.address, Signer(MungeKey(KEY), uid, gid))


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    with controller(tmp_path_factory.mktemp("slow")) as started:
        yield started


def test_others_are_answered_while_the_directory_is_asked_for_one_user(application, monkeypatch):
    alice, look_up = client_of(application, ALICE), pwd.getpwuid
    asking, answers = [], threading.Event()

    def slowly(uid):
        if uid == ALICE:
            asking.append(uid)
            answers.wait(30)
        return look_up(uid)

    monkeypatch.setattr(pwd, "getpwuid", slowly)
    users.forget()
    with ThreadPoolExecutor(12) as threads:
        try:
            jobs = [threads.submit(alice.submit, "true", priority=0, user_id=ALICE, group_id=ALICE) for _ in range(12)]
            until(lambda: len(asking) == 12)
            assert client_of(application).submit("true", priority=0)
        finally:
            answers.set()
    assert len({job.result() for job in jobs}) == 12


def test_others_are_answered_while_a_dozen_clients_do_not_read_their_lists(application):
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
            asked = MessageType.REQUEST_JOB_INFO, JobInfoRequest(), client.version, client.signer, time.time()
            reader.sendall(rpc.make_request(*asked))
        until(lambda: application.system.env.service.pool.blocked == 12, timeout_s=8)
        client.ping(timeout_s=2)


def test_a_reconfiguration_has_groups_looked_up_anew(application, monkeypatch):
    assert not users.has_group(os.getuid(), 4321)
    monkeypatch.setattr(os, "getgrouplist", lambda _name, gid: [gid, 4321])
    try:
        assert not users.has_group(os.getuid(), 4321)
        client_of(application).ask(MessageType.REQUEST_RECONFIGURE)
        assert users.has_group(os.getuid(), 4321)
    finally:
        users.forget()


@thorough_only
def test_reads_go_on_while_more_submissions_than_there_are_handlers_meet_a_slow_hook(tmp_path):
    def submitted(client):
        try:
            return client.submit("true", priority=0)
        except Refused as refusal:
            assert refusal.code == Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF
            return None

    (tmp_path / "job_submit.py").write_text("import time\ndef job_submit(job, partitions, uid): time.sleep(0.4)\n")
    with controller(tmp_path, job_submit_plugins=["python"]) as application, ThreadPoolExecutor(80) as threads:
        client, service = client_of(application), application.system.env.service
        jobs = [threads.submit(submitted, client) for _ in range(80)]
        until(lambda: service.refused.get("overloaded", 0) >= 80 - 2 * MOST_IN_LINE)
        client.ping(timeout_s=2)
        assert not all(job.done() for job in jobs)
        assert {job.result() for job in jobs} - {None} == set(client.jobs()) != set()
