"""Each route of the gateway, used by bob on what belongs to alice. `test_remote_access.py` has the strangers."""

import asyncio
import contextlib
import errno
import os
import socket
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from flurm.client import users
from flurm.client.connection import client_for_login
from flurm.client.cp.places import ClientNodes, Place
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.job_monitor import kill_job
from flurm.client.purged_jobs import fetch_job_history
from flurm.client.steps.node_client import NodeClient
from flurm.client.tunnels import websocket
from flurm.controller.gateway.routes import ROUTES, WEBSOCKET, Access
from flurm.net.gateway_client import GatewayError
from flurm.node import output_records
from flurm.trees.messages import Find
from protocol import code_snapshots as code
from protocol import messages as wire
from protocol import tunnels
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.extensions import encode_request
from protocol.gateway import UI_PATH
from protocol.job_waits import MAX_WAIT_MS, AwaitJob, AwaitOutput
from tests.support.code_snapshots import snapshot_of, upload
from tests.support.controller.gateway import USERS, controller_with_remote_access, log_in_as
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

JOB = wire.JobDescription(
    script="#!/bin/sh\n", environment=["A=1"], work_dir="/", user_id=NO_VAL, group_id=NO_VAL, priority=0
)


def send(client, method, path, body=None, headers=None):
    return client.gateway().request(method, path, None if body is None else msgspec.msgpack.encode(body), headers)


def cancel(client, hers):
    kill_job(str(client_for_login(hers.login).request(MessageType.REQUEST_SUBMIT_BATCH_JOB, JOB).job_id), client)
    return True


def find_directory(client, hers):
    return Place(ClientNodes(client), hers.job_id, hers.node, "").call(Find("/", "etc")).identity


def has_her_chunks(client, hers):
    """Offer her manifest, and return whether the gateway admits to having its chunks."""
    path = code.SNAPSHOT_PATH.format(digest=hers.offered.digest)
    return not msgspec.msgpack.decode(client.gateway().request("PUT", path, hers.offered.packed_manifest))


def find_job_for_tunnel(client, hers):
    """Ask for a tunnel to her held job, whose state is the reason for refusing only its owner."""
    with pytest.raises(CommandError) as refusal:
        websocket.probe(client.gateway(), hers.job_id, "8888")
    return "is not running" in str(refusal.value)


def request_page(client, request):
    """Send an HTTP request to the web UI through the gateway, with a header that claims to be from alice."""

    async def exchange():
        headers = "Host: x", "Origin: http://x", "X-SLURM-USER-NAME: alice", "Connection: close"
        head = "\r\n".join([f"{request} HTTP/1.1", *headers, "", ""])
        ours, theirs = socket.socketpair()
        (reader, writer), (replies, browser) = [await asyncio.open_connection(sock=sock) for sock in (ours, theirs)]
        async with websocket.open_path(client.gateway(), UI_PATH, "the web UI") as tunnel:
            relay = asyncio.create_task(tunnel.relay(reader, writer, head.encode()))
            reply = await replies.read()
            browser.close()
            await relay
        writer.close()
        return reply.decode()

    return asyncio.run(exchange())


def see_her_job_page(client, hers):
    return 'id="script"' in request_page(client, f"GET /jobs/{hers.job_id}")


ATTEMPTS = {
    (WEBSOCKET, UI_PATH): see_her_job_page,
    (WEBSOCKET, tunnels.PATH): find_job_for_tunnel,
    ("POST", "/v1/controller"): cancel,
    ("POST", "/v1/nodes/{name}"): find_directory,
    ("POST", "/v1/accounting"): lambda client, hers: fetch_job_history(hers.job_id, client),
    ("GET", "/v1/account"): lambda client, hers: b"alice" in send(client, "GET", "/v1/account"),
    ("PUT", code.SNAPSHOT_PATH): has_her_chunks,
    ("GET", code.SNAPSHOT_PATH): lambda client, hers: send(
        client, "GET", code.SNAPSHOT_PATH.format(digest=hers.digest)
    ),
    ("POST", code.COMMIT_PATH): lambda client, hers: (
        not send(client, "POST", code.COMMIT_PATH.format(digest=hers.digest))
    ),
    ("POST", code.UPLOAD_PATH): lambda client, hers: not send(client, "POST", code.UPLOAD_PATH, hers.chunks),
    ("POST", code.DOWNLOAD_PATH): lambda client, hers: send(client, "POST", code.DOWNLOAD_PATH, hers.chunk_digests),
}
"""For each route, a function that returns whether a client has reached something of alice's."""
FOR_EVERY_USER = {("GET", "/v1/users"), ("GET", code.LIMITS_PATH)}
ADD_ACCOUNTS = f"""
import pwd
entries = [pwd.struct_passwd((name, "x", uid, uid, "", "/", "/bin/sh")) for name, uid in {USERS}.items()]
known = {{key: entry for entry in entries for key in (entry.pw_name, entry.pw_uid)}}
pwd.getpwnam = lambda name, real=pwd.getpwnam: known.get(name) or real(name)
pwd.getpwuid = lambda uid, real=pwd.getpwuid: known.get(uid) or real(uid)
"""
"""Gives the node's process the accounts, without which alice would own nothing there."""


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    directory, private = tmp_path_factory.mktemp("others"), {"PrivateData": "jobs"}
    (directory / "sitecustomize.py").write_text(ADD_ACCOUNTS)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(directory))
        with controller_with_remote_access(directory, has_node=True, slurm=private) as running:
            yield running


@pytest.fixture(scope="module")
def hers(application, tmp_path_factory):
    login, config = log_in_as(application, "alice"), application.config
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(users, "remote", None)
        client = client_for_login(login)
        stored, offered = (snapshot_of(tmp_path_factory.mktemp(name), {name: name}) for name in ("stored", "offered"))
        for snapshot in (stored, offered):
            upload(client.gateway(), snapshot)
        job_id = client.request(MessageType.REQUEST_SUBMIT_BATCH_JOB, JOB).job_id
        wait_until(lambda: fetch_job_history(job_id, client))
    node = config.embedded_node_name
    wait_until(lambda: application.system.env.published.cluster.nodes[node].facts)
    plan = {"name": "", "job_id": job_id, "uid": USERS["alice"], "gid": os.getgid(), "gids": [], "work_dir": "/"}
    plan["user"] = "alice"
    output_records.record_paths(Path(config.node_spool_dir(node, node)), plan | {"stdout": "out", "stderr": None})
    digests = list(stored.manifest.chunk_sizes())
    return SimpleNamespace(
        login=login, job_id=job_id, node=node, offered=offered,
        digest=stored.digest, chunk_digests=digests, chunks=list(stored.read_chunks(digests)),
    )  # fmt: skip


def test_every_route_for_users_has_an_attempt():
    assert {(route.method, route.path) for route in ROUTES if route.access is Access.USER} == {
        *ATTEMPTS,
        *FOR_EVERY_USER,
    }


@thorough_only
@pytest.mark.parametrize("route", ATTEMPTS, ids=" ".join)
def test_route_serves_only_the_owner(application, hers, route, monkeypatch):
    monkeypatch.setattr(users, "remote", None)
    assert ATTEMPTS[route](client_for_login(hers.login), hers)
    bob = client_for_login(log_in_as(application, "bob"))
    with contextlib.suppress(CommandError, GatewayError, RpcError):
        assert not ATTEMPTS[route](bob, hers)


@thorough_only
def test_only_the_owner_waits_for_a_job_or_its_output(application, hers, monkeypatch):
    monkeypatch.setattr(users, "remote", None)
    alice, bob = client_for_login(hers.login), client_for_login(log_in_as(application, "bob"))
    assert ask(alice.request, AwaitJob(hers.job_id, None, "end", 0)).jobs[0].job_id == hers.job_id
    with pytest.raises(RpcError, match="Invalid job id"):
        ask(bob.request, AwaitJob(hers.job_id, None, "end", MAX_WAIT_MS))
    request = MessageType.REQUEST_FORWARD_DATA, encode_request(AwaitOutput(hers.job_id, 0, "stdout", 0, 0, 0))
    replies = [NodeClient(client, [hers.node]).request(hers.node, *request).number for client in (alice, bob)]
    assert replies == [errno.ETIMEDOUT, Errno.ESLURM_USER_ID_MISSING]


@thorough_only
def test_web_ui_route_neither_administers_nor_issues_a_credential(application, hers, monkeypatch):
    monkeypatch.setattr(users, "remote", None)
    client = client_for_login(hers.login)
    for request in ("GET /admin/drain-nodes", "POST /admin/drain-nodes"):
        assert "Administration is not available from a laptop" in request_page(client, request)
    for request in ("POST /login", "GET /login/oidc", "GET /slurm/v0.0.42/ping", "POST /control/stop"):
        assert request_page(client, request).startswith("HTTP/1.1 404")
    assert Path(application.config.state_dir, "ui.sock").stat().st_mode & 0o777 == 0o600
