"""Each long-lived thread of a running daemon fails once, and the daemon recovers without a leak.

The tests discover the threads. If a new thread never raises its exception, make the workload wake it up.
"""

import contextlib
import getpass
import http.client
import http.server
import os
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections import Counter

import pytest

from flurm import tls
from flurm.config.discovery import REST_SOCKET
from flurm.net import munge_client, rpc
from flurm.net.persistent import PersistentRpcError, connect_to_accounting
from protocol.auth.munged import EncodeRequest
from protocol.constants import DbdMessageType, JobState
from protocol.errors import DecodeError
from protocol.messages import DbJobCond
from tests.support.faults import thread_probe as probe
from tests.support.faults.daemons import ControlConnection, Daemons, RpcRejectedError, is_running
from tests.support.faults.thread_probe import ask_probe
from tests.support.ports import free_ports
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.timeout(600)]
TIMEOUT_S = 90.0
REQUEST_TIMEOUT_S = 5.0
OUTAGE_ERRORS = (
    OSError,
    http.client.HTTPException,
    rpc.UnreachableError,
    RpcRejectedError,
    PersistentRpcError,
    DecodeError,
)
NODE_MONITOR = "application: restarts the embedded node daemon if it fails"
PEER_MONITOR = "application: monitors whether this controller is ready for clients"
POOLS = {
    "AnyIO worker thread",
    "application: dispatches messages to processes",
    "flurm_node_agent: resolves host names",
    "flurmd_reporter: sends job status reports to the controller",
}
"""The threads whose number depends on the load."""


@pytest.fixture(autouse=True)
def probes(monkeypatch, tmp_path_factory):
    probe.enable_probes(monkeypatch, tmp_path_factory.mktemp("probe"))


def work_until(pid, workload, find_problem):
    """Repeat `workload` until it succeeds and `find_problem` returns nothing."""
    deadline_s, delay_s = time.monotonic() + TIMEOUT_S, 0.1
    while True:
        try:
            workload()
            problem = find_problem()
        except OUTAGE_ERRORS as error:
            problem = repr(error)
        if not problem:
            return
        assert is_running(pid), "the daemon exited"
        assert time.monotonic() < deadline_s, problem
        time.sleep(delay_s := min(2 * delay_s, 0.8))


def find_long_lived_threads(pid, workload):
    """Count, by name, the threads that last through several rounds of `workload`."""
    rounds = []
    for _ in range(8):
        work_until(pid, workload, lambda: None)
        rounds.append(set(ask_probe(pid, probe.list_threads).items()))
        time.sleep(0.3)  # Periodic work also starts threads.
    return Counter(name for _, name in set.intersection(*rounds[4:]))


def fail_and_recover(pid, name, threads, workload, wake=lambda name: None):
    """Make the threads called `name` fail, and wait until the daemon works and has its former `threads`."""
    print("failing", name)
    descriptors = ask_probe(pid, probe.count_descriptors)
    waiting_in = []

    def inject():
        waiting_in.extend(ask_probe(pid, probe.fail_threads, name))
        return not waiting_in and f"{name!r} is not running"

    def find_difference():
        running = Counter(ask_probe(pid, probe.list_threads).values())
        for other, count in threads.items():
            if not running[other] or (running[other] != count and other not in POOLS):
                return f"after {name!r} failed, there are {running[other]} of {other!r} instead of {count}"
        # The exception arrives inside `socket.accept`, before a socket object owns the new descriptor.
        leaked = ask_probe(pid, probe.count_descriptors) - descriptors - waiting_in.count("accept")
        return f"{name!r} leaked {leaked} descriptors" if leaked > 0 else ask_probe(pid, probe.list_orphans)

    if inject():
        work_until(pid, workload, inject)
    wake(name)
    work_until(pid, workload, lambda: ask_probe(pid, probe.count_pending) and f"nothing wakes up {name!r}")
    work_until(pid, workload, find_difference)


def shake_hands(port):
    """Check that a TLS port of the test cluster answers."""
    with (
        socket.create_connection(("127.0.0.1", port), REQUEST_TIMEOUT_S) as connection,
        pytest.raises(ssl.SSLCertVerificationError),
    ):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(connection, server_hostname="localhost")


def use_local_services(cluster):
    """Use a controller's three HTTP servers and its MUNGE socket."""
    assert cluster.fetch("/metrics")
    assert cluster.fetch("/control/eval", "POST", '{"source": "1"}', REQUEST_TIMEOUT_S)
    with contextlib.closing(ControlConnection(cluster.state_dir / REST_SOCKET, REQUEST_TIMEOUT_S)) as connection:
        connection.request("GET", "/health")
        assert connection.getresponse().read()
    assert munge_client.call_munged(str(cluster.state_dir / "munge.socket.2"), EncodeRequest()).credential


def run_job(cluster):
    job_id = cluster.client.submit("true", REQUEST_TIMEOUT_S)
    cluster.wait_until(
        "the job completes", lambda: cluster.client.jobs()[job_id].job_state == JobState.COMPLETE, TIMEOUT_S
    )


class Collector(http.server.BaseHTTPRequestHandler):
    """An OpenTelemetry collector that counts its requests."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.requests += 1
        self.send_response_only(200)
        self.end_headers()


@pytest.fixture
def collector():
    with http.server.HTTPServer(("127.0.0.1", 0), Collector) as server:
        server.requests = 0
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def test_controller_recovers_from_each_thread_failure(tmp_path, collector):
    (join_port,) = free_ports(1)
    host = socket.gethostname().partition(".")[0]
    (tmp_path / "job_submit.py").write_text("def job_submit(*args): pass\ndef job_modify(*args): pass\n")
    cluster = Daemons(
        tmp_path,
        slurm_conf=str(tmp_path / "slurm.conf"),
        munge_socket=str(tmp_path / "state/munge.socket.2"),
        embedded_node=True,
        join_port=join_port,
        otlp_endpoint=f"http://127.0.0.1:{collector.server_port}",
        heartbeat_interval=500,
        heartbeat_timeout=120_000,
        log_level="debug",
    )
    (tmp_path / "slurm.conf").write_text(
        f"ClusterName=faults\nSlurmctldHost={host}(127.0.0.1)\nSlurmUser={getpass.getuser()}\n"
        f"SlurmdUser={getpass.getuser()}\nEpilogSlurmctld=/bin/true\nJobSubmitPlugins=python\n"
        f"SlurmctldPort={cluster.address[1]}\nSlurmdPort={cluster.node_port}\nSlurmdSpoolDir={cluster.spool}/slurmd\n"
        f"NodeName={host} NodeAddr=127.0.0.1 CPUs=20\nPartitionName=all Nodes=ALL Default=YES\n"
    )
    with cluster:

        def workload():
            use_local_services(cluster)
            shake_hands(join_port)
            run_job(cluster)

        pid = cluster.controller.pid
        threads = find_long_lived_threads(pid, workload)
        assert {NODE_MONITOR, "AnyIO worker thread", "flurm_consensus: writes the Raft log"} <= threads.keys()
        for name in sorted(threads):
            fail_and_recover(pid, name, threads, workload, lambda name: name == NODE_MONITOR and cluster.kill_node())
        collector.requests = 0
        work_until(pid, workload, lambda: not collector.requests and "no trace spans are exported")
        assert "serves the MUNGE socket  restarts 1" in cluster.run("tree").stdout


@contextlib.contextmanager
def two_controllers(directory):
    """Yield two unstarted controllers of one cluster and their Raft ports. Each commit needs both."""
    root = tls.new_authority("faults", now_s=time.time(), days=10)
    tls.write_bundle(directory, tls.CertificateBundle.for_authority(root))
    authority, raft_ports = tls.read_authority(directory), free_ports(2)
    settings = {"embedded_node": False, "raft_election_timeout": [500, 1000], "log_level": "debug"}
    with contextlib.ExitStack() as stack:
        members, entries = [], []
        for name, port in zip("ab", raft_ports, strict=True):
            member = stack.enter_context(contextlib.closing(Daemons(controller_name=name, raft_port=port, **settings)))
            issued = tls.issue(authority, name, now_s=time.time(), days=9)
            tls.write_bundle(member.state_dir / "tls", tls.CertificateBundle.for_controller(authority, issued))
            members.append(member)
            entries.append(f'{{ name = "{name}", host = "127.0.0.1", port = {member.address[1]}, raft_port = {port} }}')
            settings["munge_key"] = str(members[0].directory / "munge.key")
            member.client.signer = members[0].signer
        for member in members:
            header = f"[flurm]\ncontrollers = [{', '.join(entries)}]"
            member.config.write_text(member.config.read_text().replace("[flurm]", header))
        yield members, raft_ports


def test_peer_connections_recover_from_each_thread_failure(tmp_path):
    with two_controllers(tmp_path / "ca") as ((first, second), raft_ports):
        first.spawn()
        second.start()

        def workload():
            use_local_services(first)
            shake_hands(raft_ports[0])
            for member in (first, second):
                member.client.submit("true", REQUEST_TIMEOUT_S, priority=0)

        pid = first.controller.pid
        threads = find_long_lived_threads(pid, workload)
        assert {PEER_MONITOR, "application: maintains the raft connection to controller b"} <= threads.keys()
        # The test of a single controller covers the others, some of which work only on a leader with nodes.
        threads = {
            name: count for name, count in threads.items() if not name.startswith(("actor ", "flurm_node_agent"))
        }
        for name in sorted(threads):
            fail_and_recover(pid, name, threads, workload)


def test_flurmd_recovers_from_each_thread_failure(tmp_path):
    with Daemons(log_level="debug", munge_socket=str(tmp_path / "munge")) as cluster:
        cluster.wait_for_node()
        release = cluster.directory / "release"
        survivor = cluster.client.submit(f"until [ -e {release} ]; do sleep 1; done")
        pid, workload = cluster.node_pid(), lambda: run_job(cluster)
        threads = find_long_lived_threads(pid, workload)
        assert "flurmd_steps: receives events from step daemons" in threads
        for name in sorted(threads):
            fail_and_recover(pid, name, threads, workload)
        release.touch()
        job = cluster.wait_for_jobs({survivor})[survivor]
        assert (job.exit_code, job.restart_cnt) == (0, 0)


def test_flurmdbd_recovers_from_each_thread_failure(tmp_path):
    files = Daemons(tmp_path)
    conf = tmp_path / "slurmdbd.conf"
    conf.write_text(
        f"DbdHost=localhost\nDbdAddr=127.0.0.1\nDbdPort={files.address[1]}\nCommunicationParameters=NoInAddrAny\n"
        f"SlurmUser={getpass.getuser()}\nPidFile={tmp_path}/dbd.pid\nLogFile={tmp_path}/dbd.log\n"
        f"StorageLoc=sqlite:///{tmp_path}/accounting.db\n"
    )
    conf.chmod(0o600)
    environment = os.environ | {"FLURM_CONF": str(files.config), "SLURM_CONF": str(tmp_path / "slurm.conf")}

    def workload():
        with connect_to_accounting([files.address], "faults", files.signer) as connection:
            assert not connection.ask(DbdMessageType.DBD_GET_JOBS_COND, DbJobCond()).items

    with subprocess.Popen([sys.executable, "-m", "flurm.cli.slurmdbd", "-D"], env=environment) as daemon:
        try:
            threads = find_long_lived_threads(daemon.pid, workload)
            assert {"actor flurm_accounting_sup", "application: delivers timer messages"} <= threads.keys()
            for name in sorted(threads):
                fail_and_recover(daemon.pid, name, threads, workload)
        finally:
            daemon.kill()


def test_controller_exits_when_a_service_thread_exceeds_its_intensity():
    with Daemons(embedded_node=False) as cluster:
        timers = "__import__('sys').modules['flurm.otp.runtime.timers'].Timers"
        cluster.evaluate(f"setattr({timers}, 'seconds_to_next', lambda self: 1 / 0)")
        assert cluster.controller.wait(TIMEOUT_S) > 0
        assert "ThreadFailedError" in cluster.log.read_text()
