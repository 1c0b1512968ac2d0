"""Malformed and unauthenticated requests.

Each gets a Slurm error or a closed connection, is counted and logged, and does not affect other clients.
"""

import contextlib
import os
import socket
import struct
import time
from random import Random

import msgspec
import pytest

from protocol.auth import MungeKey, Signer
from protocol.codec import decode_body, encode_body
from protocol.constants import AUTH_PLUGIN_JWT, AUTH_PLUGIN_NONE, HeaderFlag, MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.frame import AuthSection, Frame, FrameReader, decode_frame, encode_frame
from protocol.versions import NEWEST, Version
from tests.support.faults.daemons import Daemons, RpcClient, RpcRejectedError, make_job_description
from tests.thorough import thorough_only

MAX_MESSAGE_SIZE = 100_000
TIMEOUT_S = 2
MAX_CONNECTIONS = 600
VERSIONS = tuple(Version)
PING = MessageType.REQUEST_PING
AUTH_ERROR = Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR


@pytest.fixture(scope="module")
def cluster():
    with Daemons(max_message_size=MAX_MESSAGE_SIZE, connection_timeout=TIMEOUT_S) as cluster:
        yield cluster


@pytest.fixture
def connection_limited_cluster():
    with Daemons(max_connections=MAX_CONNECTIONS) as cluster:
        cluster.wait_for_node()
        yield cluster


@pytest.fixture
def bystander_check(cluster):
    with assert_bystander_served(cluster):
        yield


@contextlib.contextmanager
def assert_bystander_served(cluster):
    """Keep a request half sent during the block, then assert that it is served and no actor restarted."""
    request = encode_ping(cluster)
    with connect(cluster) as bystander:
        bystander.sendall(request[:20])
        before = read_restart_counts(cluster)
        yield
        bystander.sendall(request[20:])
        assert read_return_code(bystander) == 0
        assert read_restart_counts(cluster) == before


class RejectionCounters:
    """A tracker of the requests refused, connections dropped and warnings logged since its creation."""

    def __init__(self, cluster: Daemons) -> None:
        self._cluster = cluster
        self._offset = cluster.log.stat().st_size
        self._before = self._read_metrics()

    def _read_metrics(self) -> dict[str, float]:
        prefixes = ("flurm_protocol_refused_total{", "flurm_connections_dropped_total{")
        lines = [line for line in self._cluster.fetch("/metrics").splitlines() if line.startswith(prefixes)]
        return {line.split('"')[1]: float(line.split()[-1]) for line in lines}

    def deltas(self) -> dict[str, int]:
        """Return the increase of each counter that has grown, by kind."""
        current = self._read_metrics()
        return {
            kind: int(count - self._before.get(kind, 0))
            for kind, count in current.items()
            if count > self._before.get(kind, 0)
        }

    def _new_log_text(self) -> str:
        return self._cluster.log.read_text()[self._offset :]

    def _warnings(self) -> list[str]:
        return [line for line in self._new_log_text().splitlines() if '"level": "warning"' in line]

    def expect(self, **counts: int) -> None:
        """Wait until the counters have grown by exactly `counts`, with one logged warning for each event."""
        self._cluster.wait_until(f"{counts} counted", lambda: self.deltas() == counts, 10)
        self._cluster.wait_until(f"{counts} logged", lambda: len(self._warnings()) >= sum(counts.values()), 10)
        assert len(self._warnings()) == sum(counts.values()), self._new_log_text()
        assert "Traceback" not in self._new_log_text()


@pytest.fixture
def counters(cluster, bystander_check):
    return RejectionCounters(cluster)


def connect(cluster: Daemons) -> socket.socket:
    return socket.create_connection(cluster.address, timeout=10)


def encode_ping(cluster: Daemons, version: int = Version.V24_11) -> bytes:
    return make_request(PING, None, version, cluster.signer, time.time())


def read_return_code(connection: socket.socket) -> int | None:
    """Read the response and return its error number, or None if the connection is closed instead."""
    reader = FrameReader()
    while (data := reader.next_frame()) is None:
        try:
            received = connection.recv(65536)
        except ConnectionResetError:
            return None
        if not received:
            return None
        reader.feed(received)
    frame = decode_frame(data)
    assert frame.msg_type == MessageType.RESPONSE_SLURM_RC
    return decode_body(frame.msg_type, frame.body, frame.version).return_code


def send(cluster: Daemons, data: bytes) -> int | None:
    """Send raw bytes and return the response's error number, or None if the connection is closed."""
    with connect(cluster) as connection:
        connection.sendall(data)
        return read_return_code(connection)


def send_and_drain(cluster: Daemons, data: bytes) -> None:
    """Send raw bytes and discard any response until the connection closes."""
    with connect(cluster) as connection, contextlib.suppress(ConnectionResetError):
        connection.sendall(data)
        while connection.recv(65536):
            pass


def read_restart_counts(cluster: Daemons) -> dict[str, float]:
    """Return the counts that are not 0. Some children, such as scheduler plugins, start after the first request."""
    lines = [line for line in cluster.fetch("/metrics").splitlines() if line.startswith("flurm_process_restarts_total")]
    return {line.split('"')[1]: count for line in lines if (count := float(line.split()[-1]))}


def make_frame(cluster: Daemons, auth: AuthSection | None, body: bytes = b"", msg_type: int = PING) -> bytes:
    flags = 0 if auth is not None else int(HeaderFlag.NO_AUTH_CRED)
    return encode_frame(Frame(msg_type, Version.V24_11, flags, body, auth))


def make_auth_section(cluster: Daemons, age_s: float = 0, msg_type: int = PING, body: bytes = b"") -> AuthSection:
    return cluster.signer.auth_section(msg_type, body, time.time() - age_s)


def test_truncated_request_is_counted(cluster, counters):
    with connect(cluster) as connection:
        connection.sendall(encode_ping(cluster)[:-3])
    counters.expect(truncated=1)


def test_empty_connection_is_not_counted_as_error(cluster, counters):
    connect(cluster).close()
    cluster.client.ping()
    counters.expect()


def test_oversized_length_closes_connection(cluster, counters):
    assert send(cluster, struct.pack(">I", MAX_MESSAGE_SIZE + 1)) is None
    counters.expect(oversized=1)


def test_request_just_below_size_limit_is_served(cluster, counters):
    script = "#" * (MAX_MESSAGE_SIZE - 4000)
    assert cluster.client.submit(script, priority=0)
    with pytest.raises(Exception, match=r"closed|reset|Broken"):
        cluster.client.submit(script + "#" * 5000, priority=0)
    counters.expect(oversized=1)


@pytest.mark.parametrize(
    "garbage", [b"BREW / HTTP/1.1\r\nHost: x\r\n\r\n", b"\x16\x03\x01\x02\x00\x01\x00", b"\xff" * 300]
)
def test_foreign_protocol_closes_connection(cluster, counters, garbage):
    assert send(cluster, garbage) is None
    counters.expect(oversized=1)


@pytest.mark.parametrize("size", [0, 1, 16, 200])
def test_random_frame_closes_connection(cluster, counters, size):
    assert send(cluster, struct.pack(">I", size) + os.urandom(size)) is None
    counters.expect(undecodable=1)


def test_stalled_peer_times_out(cluster):
    counters = RejectionCounters(cluster)
    with connect(cluster) as connection:
        connection.sendall(b"\0")
        start_s = time.monotonic()
        assert connection.recv(1) == b""
        assert time.monotonic() - start_s > TIMEOUT_S - 1
    counters.expect(timed_out=1)
    cluster.client.ping()


@pytest.mark.parametrize("age_s", [3700, 301])
def test_expired_credential_is_rejected(cluster, counters, age_s):
    assert send(cluster, make_frame(cluster, make_auth_section(cluster, age_s))) == AUTH_ERROR
    counters.expect(ExpiredCredential=1)


def test_future_credential_is_rejected(cluster, counters):
    assert send(cluster, make_frame(cluster, make_auth_section(cluster, -400))) == AUTH_ERROR
    counters.expect(RewoundCredential=1)


def test_credential_with_wrong_key_is_rejected(cluster, counters):
    foreign_signer = Signer(MungeKey(os.urandom(64)), os.getuid(), os.getgid())
    assert send(cluster, make_frame(cluster, foreign_signer.auth_section(PING, b"", time.time()))) == AUTH_ERROR
    counters.expect(ForgedCredential=1)


def test_tampered_credential_is_rejected(cluster, counters):
    auth = make_auth_section(cluster)
    middle = len(auth.token) // 2
    auth.token = auth.token[:middle] + ("A" if auth.token[middle] != "A" else "B") + auth.token[middle + 1 :]
    assert send(cluster, make_frame(cluster, auth)) == AUTH_ERROR
    counters.expect(ForgedCredential=1)


def test_malformed_credential_is_rejected(cluster, counters):
    assert send(cluster, make_frame(cluster, AuthSection(token="MUNGE:no credential:"))) == AUTH_ERROR
    counters.expect(MalformedCredential=1)


def test_replayed_request_is_rejected(cluster, counters):
    request = encode_ping(cluster)
    assert [send(cluster, request), send(cluster, request)] == [0, AUTH_ERROR]
    counters.expect(ReplayedCredential=1)


def test_replayed_submission_creates_one_job(cluster, counters):
    body = make_job_description("true", name="once", priority=0)
    request = make_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, body, Version.V24_11, cluster.signer, time.time())
    with connect(cluster) as first:
        first.sendall(request)
        assert first.recv(65536)
    assert send(cluster, request) == AUTH_ERROR
    assert [job.name for job in cluster.client.jobs().values()].count("once") == 1
    counters.expect(ReplayedCredential=1)


def test_body_hash_mismatch_is_rejected(cluster, counters):
    submit = MessageType.REQUEST_SUBMIT_BATCH_JOB
    honest = encode_body(submit, make_job_description("true", name="honest"), Version.V24_11)
    forged = encode_body(submit, make_job_description("true", name="forged"), Version.V24_11)
    auth = make_auth_section(cluster, msg_type=submit, body=honest)
    assert send(cluster, make_frame(cluster, auth, forged, submit)) == AUTH_ERROR
    assert "forged" not in [job.name for job in cluster.client.jobs().values()]
    counters.expect(BodyMismatch=1)


def test_credential_for_another_message_type_is_rejected(cluster, counters):
    auth = make_auth_section(cluster, msg_type=PING)
    assert send(cluster, make_frame(cluster, auth, b"", MessageType.REQUEST_RECONFIGURE)) == AUTH_ERROR
    counters.expect(BodyMismatch=1)


def test_missing_credential_is_rejected(cluster, counters):
    assert send(cluster, make_frame(cluster, None)) == AUTH_ERROR
    counters.expect(NoCredential=1)


def test_unconfigured_auth_plugin_is_rejected(cluster, counters):
    assert send(cluster, make_frame(cluster, AuthSection(AUTH_PLUGIN_NONE, uid=0, gid=0))) == AUTH_ERROR
    counters.expect(UnsupportedPlugin=1)


def test_malformed_jwt_is_rejected(cluster, counters):
    assert send(cluster, make_frame(cluster, AuthSection(AUTH_PLUGIN_JWT, "a.b.c", user_name="root"))) == AUTH_ERROR
    counters.expect(MalformedCredential=1)


@pytest.mark.parametrize("version", [NEWEST + 0x100, 0x1000, 0xFFFF])
def test_unknown_protocol_version_closes_connection(cluster, counters, version):
    request = bytearray(encode_ping(cluster))
    struct.pack_into(">H", request, 4, version)
    assert send(cluster, bytes(request)) is None
    counters.expect(undecodable=1)


@pytest.mark.parametrize("msg_type", [65000, 0, MessageType.REQUEST_PERSIST_INIT])
def test_unknown_message_type_is_rejected(cluster, counters, msg_type):
    auth = make_auth_section(cluster, msg_type=msg_type)
    assert send(cluster, make_frame(cluster, auth, b"", msg_type)) in (None, 22)
    assert sum(counters.deltas().values()) == 1


def test_message_for_another_daemon_is_rejected(cluster, counters):
    with pytest.raises(RpcRejectedError) as excinfo:
        cluster.client.request(MessageType.REQUEST_HEALTH_CHECK)
    assert excinfo.value.code == 22
    counters.expect(not_served=1)


def test_authenticated_truncated_body_closes_connection(cluster, counters):
    submit = MessageType.REQUEST_SUBMIT_BATCH_JOB
    body = encode_body(submit, make_job_description("true"), Version.V24_11)[:-40]
    assert (
        send(cluster, make_frame(cluster, make_auth_section(cluster, msg_type=submit, body=body), body, submit)) is None
    )
    counters.expect(undecodable=1)


def test_huge_element_count_is_rejected_without_allocating(cluster, counters):
    info = MessageType.REQUEST_JOB_INFO
    body = struct.pack(">QHI", 0, 0, 0xFFFFFFF0)
    assert send(cluster, make_frame(cluster, make_auth_section(cluster, msg_type=info, body=body), body, info)) is None
    counters.expect(undecodable=1)


def test_corrupted_headers_cause_no_crash(cluster):
    """The credential does not cover the header, so it can be modified in transit."""
    random = Random(7)
    for _ in range(10):  # in batches, so that the half-sent request does not time out
        with assert_bystander_served(cluster):
            for _ in range(30):
                frame = bytearray(make_request(PING, None, random.choice(VERSIONS), cluster.signer, time.time()))
                for _ in range(random.randint(1, 3)):
                    frame[random.randrange(4, min(len(frame), 40))] = random.randrange(256)
                send_and_drain(cluster, bytes(frame))


def test_user_cannot_submit_as_root(cluster, counters):
    nobody = RpcClient(cluster.address, msgspec.structs.replace(cluster.signer, uid=65534, gid=65534))
    with pytest.raises(RpcRejectedError) as excinfo:
        nobody.submit("true", user_id=0, group_id=0)
    assert excinfo.value.code == Errno.ESLURM_USER_ID_MISSING


@thorough_only
def test_idle_connections_do_not_block_service_and_oldest_are_evicted(connection_limited_cluster):
    counters = RejectionCounters(connection_limited_cluster)
    with contextlib.ExitStack() as idle:
        connections = [idle.enter_context(connect(connection_limited_cluster)) for _ in range(500)]
        start_s = time.monotonic()
        job_id = connection_limited_cluster.client.submit("true")
        connection_limited_cluster.client.ping()
        assert time.monotonic() - start_s < 2
        connection_limited_cluster.wait_for_jobs({job_id})
        assert all(is_open(connection) for connection in connections)
        counters.expect()

        connections += [
            idle.enter_context(connect(connection_limited_cluster)) for _ in range(MAX_CONNECTIONS - 500 + 20)
        ]
        connection_limited_cluster.wait_until("20 are displaced", lambda: counters.deltas() == {"displaced": 20})
        closed = [number for number, connection in enumerate(connections) if not is_open(connection)]
        assert len(closed) == 20
        assert max(closed) < 200, "the oldest connections must be closed first, allowing for concurrent accepts"
        connection_limited_cluster.client.ping()
        assert is_open(connections[-1])


def is_open(connection: socket.socket) -> bool:
    """Return whether the peer has kept the connection open. No data is expected on it."""
    connection.setblocking(False)
    try:
        return connection.recv(1) != b""
    except BlockingIOError:
        return True
    except OSError:
        return False


@thorough_only
def test_idle_connections_do_not_exhaust_file_descriptors():
    with Daemons(command_prefix=("prlimit", "--nofile=700:700")) as cluster, contextlib.ExitStack() as idle:
        cluster.wait_for_node()
        counters = RejectionCounters(cluster)
        for _ in range(800):
            idle.enter_context(connect(cluster))
        job_id = cluster.client.submit("true # " + "x" * 200_000)
        assert cluster.wait_for_jobs({job_id})[job_id].exit_code == 0
        assert counters.deltas()["displaced"] > 500
        assert "cannot accept a client connection" not in cluster.log.read_text()


@thorough_only
def test_jobs_inherit_original_file_descriptor_limit():
    with Daemons(command_prefix=("prlimit", "--nofile=700:5000")) as cluster:
        cluster.wait_for_node()
        limit_file = cluster.directory / "limit"
        job_id = cluster.client.submit(f"ulimit -Sn > {limit_file}")
        cluster.wait_for_jobs({job_id})
        assert limit_file.read_text() == "700\n"
