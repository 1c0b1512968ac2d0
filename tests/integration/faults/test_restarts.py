"""Actor restarts inside the controller should be almost invisible to clients."""

import contextlib
import http.client
import os
import socket
import threading

import pytest

from flurm.config import Config
from flurm.controller.rpc.dispatch import RpcService
from flurm.net import rpc
from flurm.otp import GenServer, Ok, System
from protocol.auth import Authenticator, MungeKey, Signer
from tests.support.controller_environment import make_controller_env
from tests.support.faults.daemons import Daemons, RpcRejectedError
from tests.thorough import thorough_only


def kill_actor(cluster: Daemons, name: str) -> None:
    assert cluster.fetch_json(f"/control/kill/{name}", "POST")["killed"] == name


@pytest.fixture(scope="module")
def cluster():
    with Daemons() as cluster:
        cluster.wait_for_node()
        yield cluster


def test_request_waits_for_restarting_manager(cluster):
    for _ in range(5):
        kill_actor(cluster, "flurm_job_manager")
        assert cluster.client.submit("true", priority=0)


@thorough_only
def test_reads_never_go_backwards_during_state_manager_restart():
    with Daemons() as cluster:
        job_ids = {cluster.client.submit("true", priority=0) for _ in range(200)}
        stale_reads: list[set[int]] = []
        stop = threading.Event()

        def read() -> None:
            while not stop.is_set():
                with contextlib.suppress(rpc.UnreachableError):
                    missing = job_ids - cluster.client.jobs().keys()
                    if missing:
                        stale_reads.append(missing)

        readers = [threading.Thread(target=read) for _ in range(2)]
        for reader in readers:
            reader.start()
        try:
            for victim in ("flurm_state_manager", "flurm_consensus", "flurm_core_sup", "flurm_state_manager"):
                kill_actor(cluster, victim)
                cluster.wait_until("submissions continue", lambda: try_submit(cluster))
        finally:
            stop.set()
            for reader in readers:
                reader.join(30)
        assert stale_reads == []


def try_submit(cluster: Daemons) -> bool:
    try:
        cluster.client.submit("true", priority=0)
    except RpcRejectedError:
        return False
    return True


def test_kill_endpoint_is_only_on_control_socket(cluster):
    kill_actor(cluster, "flurm_tracer")
    assert "no process" in cluster.fetch("/control/kill/nobody", "POST")
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.http_port, timeout=5)) as connection:
        connection.request("POST", "/control/kill/flurm_sup")
        assert connection.getresponse().status == 404
    cluster.client.ping()


def test_garbage_does_not_disturb_the_node_daemon(cluster):
    address = ("127.0.0.1", cluster.node_port)
    for garbage in (b"\xff" * 100, b"\0\0\0\x20" + os.urandom(32), b"\0"):
        with contextlib.closing(socket.create_connection(address)) as connection:
            connection.sendall(garbage)
    job_id = cluster.client.submit("exit 5")
    assert cluster.wait_for_jobs({job_id})[job_id].exit_code == 5 << 8


class Handler(GenServer):
    def init(self, args):
        return Ok(None)


def test_killed_spare_handler_frees_its_pool_slot():
    signer = Signer(MungeKey(os.urandom(64)), 0, 0)
    service = RpcService(
        make_controller_env(authority=Authenticator(signer), config=Config()), handlers=1, handlers_max=3
    )
    system = System()
    try:
        pids = [system.spawn(Handler) for _ in range(2)]
        for pid in pids:
            assert service.pool.reserve_spare(system)
            service.pool.starting -= 1
            service.pool.register_spare(pid)
        assert not service.pool.reserve_spare(system)
        system.kill(pids[0])
        assert service.pool.reserve_spare(system)
    finally:
        system.stop()


@thorough_only
def test_single_controller_keeps_state_after_rename():
    with Daemons(controller_name="before", raft_snapshot_interval=10) as cluster:
        jobs = {cluster.client.submit("true", priority=0) for _ in range(15)}
        cluster.wait_until("there is a snapshot", lambda: list((cluster.state_dir / "snapshots").glob("*.snap")))
        cluster.kill_controller()
        cluster.config.write_text(cluster.config.read_text().replace("before", "after"))
        cluster.start()
        assert cluster.client.jobs().keys() == jobs
        assert cluster.client.submit("true", priority=0) not in jobs
