"""A cluster that an ordinary user starts serves only that user and root."""

import contextlib
import json
import os
import select
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from flurm.portable.socket_owners import server_uids
from tests.support.ports import free_ports
from tests.support.web.local_users import LocalBrowser, UserCluster, cluster_started_by, listener_of, needs_root, uid
from tests.thorough import thorough_only

pytestmark = needs_root
OWNER, OTHER = "nobody", "daemon"
PRIVATE_PATHS = ("/", "/nodes", "/tree", "/metrics", "/api/status", "/api/tree", "/api/trace")


@pytest.fixture(scope="module")
def cluster():
    with cluster_started_by(OWNER, slurmctld_host="localhost") as cluster:
        yield cluster


def received(listener: socket.socket) -> bytes:
    """Return what clients sent on the connections that wait to be accepted."""
    data = b""
    while select.select([listener], [], [], 0)[0]:
        with listener.accept()[0] as connection:
            data += connection.recv(1 << 16)
    return data


def test_owner_can_run_steps_and_root_can_query(cluster):
    assert cluster.output(OWNER, "srun", "echo", "hello") == "hello"
    assert cluster.output("root", "sinfo", "-h", "-o", "%D", FLURM_CONF=f"{cluster.config.state_dir}/slurm.conf") == "1"


@pytest.mark.parametrize("command", [["sbatch", "-H", "--wrap", "true"], ["sacct", "-a"]])
def test_another_users_commands_are_refused(cluster, command):
    result = cluster.run(OTHER, *command)
    assert (result.returncode, "Access/permission denied" in result.stderr) == (1, True), result.stderr


def test_owners_browser_needs_no_login(cluster):
    browser = LocalBrowser(OWNER, cluster.config.http_port)
    assert {browser.get(path).status for path in PRIVATE_PATHS} == {200}
    assert browser.get("/", **{"X-Forwarded-For": "192.0.2.1"}).status == 401


def test_another_users_browser_sees_only_the_login_and_the_health_status(cluster):
    browser, token = LocalBrowser(OTHER, cluster.config.http_port), cluster.token(OTHER)
    assert {browser.get(path, Authorization=f"Bearer {token}").status for path in PRIVATE_PATHS} == {401}
    assert list(json.loads(browser.get("/health").html)) == ["status"]
    for probe in ("live", "ready"):
        assert list(json.loads(browser.get(f"/health/{probe}").html)) == [probe]
    assert browser.get("/login").status == 200
    assert browser.post("/login", {"token": token}).status == 403


def test_owners_login_link_works_from_any_browser(cluster):
    link = cluster.output(OWNER, "login")
    assert link.startswith(f"http://127.0.0.1:{cluster.config.http_port}/login#")
    assert LocalBrowser(OTHER, cluster.config.http_port, link).get("/nodes").status == 200


@pytest.mark.parametrize(("user", "status"), [(OWNER, b"200"), (OTHER, b"401")])
def test_rest_socket_serves_only_the_owner(cluster, user, status):
    program = (
        "import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]);"
        r"s.sendall(b'GET /slurm/v0.0.45/jobs HTTP/1.0\r\n\r\n'); print(s.recv(99))"
    )
    command = [sys.executable, "-I", "-c", program, f"{cluster.config.state_dir}/rest.sock"]
    assert subprocess.check_output(command, user=user).split()[1] == status


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
def test_listener_on_the_ipv6_loopback_does_not_capture_localhost(cluster):
    with listener_of(OTHER, "::1", cluster.config.slurmctld_port) as listener:
        assert [cluster.run(OWNER, command).returncode for command in ("squeue", "sacct")] == [0, 0]
        assert received(listener) == b""


@pytest.mark.parametrize(
    ("command", "by_slurm_conf"),
    [(["sbatch", "--wrap", "true"], False), (["sacct"], True), (["scontrol", "--json", "ping"], False)],
)
def test_clients_send_nothing_to_another_users_listener(command, by_slurm_conf):
    with tempfile.TemporaryDirectory() as directory:
        stopped = UserCluster(Path(directory), OWNER, message_timeout=1)
        (state := Path(stopped.config.state_dir)).mkdir()
        os.chown(state, uid(OWNER), -1)
        if by_slurm_conf:
            (state / "slurm.conf").write_text(stopped.output(OWNER, "client-config"))
            stopped.path = state / "slurm.conf"
        with listener_of(OTHER, "127.0.0.1", stopped.config.slurmctld_port) as listener:
            result = stopped.run(OWNER, *command, SLURM_JWT="secret")
            assert received(listener) == b""
    assert '"responding": false' in result.stdout if "ping" in command else f"uid {uid(OTHER)}" in result.stderr, result


@pytest.mark.parametrize("has_netlink", [True, False])
@pytest.mark.parametrize("state", ["queued", "deferred", "accepted"])
def test_server_is_identified_before_and_after_it_accepts(monkeypatch, has_netlink, state):
    if not has_netlink:
        monkeypatch.delattr(socket, "AF_NETLINK")
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(listener_of(OTHER, "127.0.0.1"))
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 60 if state == "deferred" else 0)
        client = stack.enter_context(socket.create_connection(listener.getsockname()))
        if state == "accepted":
            accepted = stack.enter_context(listener.accept()[0])
            os.fchown(accepted.fileno(), uid(OTHER), -1)
            accepted.shutdown(socket.SHUT_WR)
            listener.close()
        assert server_uids(client) == {uid(OTHER)}


def test_login_prints_no_link_to_another_users_listener():
    (port,) = free_ports(1)
    with (
        listener_of(OTHER, "127.0.0.1", port),
        cluster_started_by(OWNER, http_port=port, embedded_node=False) as cluster,
    ):
        result = cluster.run(OWNER, "login")
    assert (result.returncode, result.stdout) == (1, "")


@thorough_only
@pytest.mark.parametrize(
    ("user", "settings"), [("bin", {}), (OWNER, {"slurm_user": OWNER}), (OWNER, {"owner_only": False})]
)
def test_shared_cluster_serves_other_users(user, settings):
    with cluster_started_by(user, **settings) as cluster:
        assert [cluster.run(caller, "squeue").returncode for caller in (OWNER, OTHER)] == [0, 0]
        assert LocalBrowser(OTHER, cluster.config.http_port).get("/").status == 200
