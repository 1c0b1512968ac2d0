"""FLURM's MUNGE socket, tested with Debian's munge and unmunge, a real munged, and misbehaving peers."""

import contextlib
import fcntl
import itertools
import os
import shutil
import socket
import stat
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

from flurm.net import munge_client
from flurm.net.munge_client import call_munged
from flurm.net.server.credential_socket import (
    DISPLACED,
    MALFORMED,
    MAX_CONNECTIONS,
    TIMED_OUT,
    TRUNCATED,
    NotASocketError,
    SocketInUseError,
    UnsafeSocketPathError,
)
from flurm.net.server.munge_service import MungeService
from flurm.net.server.munge_socket import MungeSocket
from protocol.auth.munge import MungeKey, inspect_credential, seal
from protocol.auth.munge_algorithms import CipherType, MacType, ZipType
from protocol.auth.munged import (
    DecodeRequest,
    DecodeResponse,
    EncodeRequest,
    EncodeResponse,
    MungeErrno,
    encode_request,
)
from protocol.auth.realm import Realm
from tests.support.waiting import wait_until
from tests.thorough import THOROUGH

SECRET = bytes(range(128))
KEY = MungeKey(SECRET)
TIMEOUT_S = 10.0
HELLO = encode_request(EncodeRequest(b"hello"))
ALGORITHMS = [
    (cipher.name.lower(), mac.name.lower(), zipped.name.lower())
    for cipher, mac, zipped in itertools.product(CipherType, MacType, ZipType)
    if not (cipher is CipherType.AES256 and mac in (MacType.MD5, MacType.SHA1, MacType.RIPEMD160))
    and (THOROUGH or zipped is ZipType.NONE or (cipher, mac) == (CipherType.AES128, MacType.SHA256))
]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="becoming another user needs root")
needs_munge = pytest.mark.skipif(shutil.which("munged") is None, reason="munge is not installed")


@pytest.fixture
def socket_dir() -> Iterator[Path]:
    """Yield a directory with a short path that other users can enter."""
    with tempfile.TemporaryDirectory(prefix="flurm-munge-") as directory:
        Path(directory).chmod(0o755)
        yield Path(directory)


@pytest.fixture
def server(socket_dir: Path) -> Iterator[MungeSocket]:
    munge_socket = MungeSocket(str(socket_dir / "socket"), KEY, timeout_s=30)
    yield munge_socket
    munge_socket.close()


@pytest.fixture
def munged(socket_dir: Path) -> Iterator[str]:
    """Run a real munged with the test key and yield its socket path."""
    key = socket_dir / "munge.key"
    key.write_bytes(SECRET)
    key.chmod(0o600)
    paths = [f"--{name}={socket_dir / name}" for name in ("pid-file", "log-file", "seed-file")]
    path = str(socket_dir / "munged")
    daemon = subprocess.Popen(
        ["munged", "--force", "--foreground", f"--key-file={key}", f"--socket={path}", *paths],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        wait_until(lambda: daemon.poll() is not None or is_serving(path))
        yield path
    finally:
        daemon.terminate()
        daemon.wait()


def is_serving(path: str) -> bool:
    try:
        return not munge_client.call_munged(path, EncodeRequest()).error
    except OSError:
        return False


@contextlib.contextmanager
def as_nobody() -> Iterator[None]:
    """Switch the effective UID to nobody for the duration of the block."""
    os.seteuid(65534)
    try:
        yield
    finally:
        os.seteuid(0)


def munge(path: str, *options: str, **kwargs) -> str:
    args = ["munge", "-S", path, *options]
    return subprocess.run(args, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True, **kwargs).stdout


def unmunge(path: str, credential: str, **kwargs) -> tuple[int, str]:
    """Run unmunge and return its exit status, which is the MUNGE error number, and its stdout."""
    args = ["unmunge", "-S", path]
    result = subprocess.run(args, input=credential, capture_output=True, text=True, check=False, **kwargs)
    return result.returncode, result.stdout


def send_request(path: str, request: EncodeRequest | DecodeRequest) -> EncodeResponse | DecodeResponse:
    return munge_client.call_munged(path, request)


def connect(server: MungeSocket, data: bytes = b"") -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(server.path)  # no timeout yet: with one, a full backlog would fail the call
    connection.settimeout(TIMEOUT_S)
    connection.sendall(data)
    return connection


@needs_munge
@pytest.mark.parametrize("flurm_encodes", [True, False], ids=["made here", "made by munged"])
def test_all_algorithms_interoperate_with_munged(server, munged, flurm_encodes):
    encoder, decoder = (server.path, munged) if flurm_encodes else (munged, server.path)
    payload = "x" * 200
    for cipher, mac, zipped in ALGORITHMS:
        credential = munge(encoder, "-c", cipher, "-m", mac, "-z", zipped, "-s", payload)
        status, printed = unmunge(decoder, credential)
        assert (status, printed.endswith(payload)) == (0, True), (cipher, mac, zipped, printed)
    assert subprocess.run(["munge", "-S", encoder, "-n", "-c", "aes256", "-m", "sha1"], capture_output=True).returncode


@needs_munge
@pytest.mark.parametrize("name", ["a", "alice", "é" * 200])
def test_munged_accepts_a_credential_that_states_a_user_name(munged, name):
    credential = seal(KEY, b"hello", uid=7, gid=7, now_s=time.time(), realm=Realm(user=name).encode(KEY, 7, 0, b""))
    status, printed = unmunge(munged, credential)
    assert status == 0 and printed.endswith("hello"), printed


@needs_munge
def test_client_of_munged_cannot_state_a_name(munged):
    copied = Realm("n1", "alice").encode(KEY, os.getuid(), time.time(), b"another request")
    for realm in (b"host=n1\nuser=alice", copied):
        credential = inspect_credential(KEY, call_munged(munged, EncodeRequest(realm=realm)).credential.decode())
        assert credential.realm.rstrip(b"\0") == realm and Realm.decode(KEY, credential) == Realm()


@needs_munge
def test_unmunge_output_matches_munged(server, munged):
    def fields(path: str) -> list[str]:
        _, printed = unmunge(path, munge(path, "-t", "77", "-g", str(os.getgid()), "-s", "hello"))
        return [line for line in printed.splitlines() if not line.startswith(("ENCODE_", "DECODE_"))]

    assert fields(server.path) == fields(munged)
    assert "TTL:             77" in fields(server.path)


@needs_munge
def test_request_size_is_limited_to_one_mib(server, munged):
    for path in (server.path, munged):
        max_payload = (1 << 20) - 20
        assert not send_request(path, EncodeRequest(bytes(max_payload))).error
        with pytest.raises(OSError):
            send_request(path, EncodeRequest(bytes(max_payload + 1)))


@needs_munge
def test_error_numbers_match_munged(server, munged):
    for path in (server.path, munged):
        short_lived = send_request(path, EncodeRequest(b"x", ttl_s=1))
        credential = munge(path, "-s", "hello")
        results = [unmunge(path, credential)[0]]
        results.append(unmunge(path, credential)[0])
        results.append(unmunge(path, munge(path, "-n", "-u", "4242"))[0])
        results.append(unmunge(path, munge(path, "-n", "-g", "4242"))[0])
        results.append(unmunge(path, "hello")[0])
        results.append(unmunge(path, credential[:40] + ("A" if credential[40] != "A" else "B") + credential[41:])[0])
        wait_until(
            lambda t=short_lived, p=path: send_request(p, DecodeRequest(t.credential)).error == MungeErrno.CRED_EXPIRED
        )
        results.append(unmunge(path, short_lived.credential.decode())[0])
        assert results == [0, 17, 18, 18, 8, 14, 15], path


@needs_munge
@needs_root
def test_credential_identifies_requester_and_enforces_restrictions(server):
    as_nobody = {"user": 65534, "group": 65534, "extra_groups": [4242]}
    credential = munge(server.path, "-s", "hello", **as_nobody)
    response = send_request(server.path, DecodeRequest(credential.encode()))
    assert isinstance(response, DecodeResponse) and response.credential is not None
    assert (response.credential.uid, response.credential.gid) == (65534, 65534)
    for restriction in (("-u", "65534"), ("-g", "65534"), ("-g", "4242")):
        credential = munge(server.path, "-n", *restriction)
        assert unmunge(server.path, credential)[0] == 18
        assert unmunge(server.path, credential, **as_nobody)[0] == 0


def test_socket_is_world_accessible(server):
    assert stat.S_IMODE(Path(server.path).stat().st_mode) == 0o666


def test_responses_are_counted(server):
    sealed = send_request(server.path, EncodeRequest(b"x"))
    for _ in range(2):
        send_request(server.path, DecodeRequest(sealed.credential))
    assert server.counters.responses == {
        ("encode", "success"): 1,
        ("decode", "success"): 1,
        ("decode", "cred_replayed"): 1,
    }


@pytest.mark.parametrize(
    "data", [b"GET / HTTP/1.1\r\n\r\n", bytes(11), HELLO[:7] + b"\xff" * 4, HELLO[:5] + b"\6" + HELLO[6:]]
)
def test_malformed_request_closes_only_its_connection(server, data):
    with connect(server, data) as connection:
        assert connection.recv(1) == b""
    wait_until(lambda: server.counters.dropped[MALFORMED] == 1)
    assert is_serving(server.path)


def test_truncated_request_is_counted(server):
    connect(server, HELLO[:20]).close()
    wait_until(lambda: server.counters.dropped[TRUNCATED] == 1)
    assert is_serving(server.path)


def test_empty_connection_is_not_counted_as_error(server):
    connect(server).close()
    assert is_serving(server.path)
    assert not any(server.counters.dropped.values())


def test_request_sent_byte_by_byte_is_served(server):
    with connect(server) as connection:
        for offset in range(len(HELLO)):
            connection.sendall(HELLO[offset : offset + 1])
        assert b"MUNGE:" in connection.recv(4096)


def test_stalled_peer_times_out_without_blocking_others(socket_dir):
    server = MungeSocket(str(socket_dir / "socket"), KEY, timeout_s=0.2)
    try:
        with connect(server, HELLO[:20]) as slow:
            assert is_serving(server.path)
            assert slow.recv(1) == b""
        assert server.counters.dropped[TIMED_OUT] == 1
    finally:
        server.close()


def test_idle_connections_beyond_limit_evict_oldest(server):
    idle = [connect(server) for _ in range(200)]
    wait_until(lambda: server.connection_count() == 200)
    assert is_serving(server.path)
    idle += [connect(server) for _ in range(100)]
    wait_until(lambda: server.counters.dropped[DISPLACED] == 300 - MAX_CONNECTIONS)
    assert is_serving(server.path)
    assert idle[0].recv(1) == b""
    for connection in idle:
        connection.close()


@needs_root
def test_connection_flood_evicts_only_that_users_connections(server):
    with contextlib.ExitStack() as stack:
        first = stack.enter_context(connect(server))
        with as_nobody():
            for _ in range(300):
                stack.enter_context(connect(server))
        wait_until(lambda: server.counters.dropped[DISPLACED] == 301 - MAX_CONNECTIONS)
        first.sendall(HELLO)
        assert b"MUNGE:" in first.recv(4096)


def test_client_times_out_on_server_that_trickles_bytes(socket_dir):
    """A process that bound the path before FLURM started could behave like this."""
    with socket.socket(socket.AF_UNIX) as slow:
        slow.bind(str(socket_dir / "slow"))
        slow.listen()
        threading.Thread(target=trickle_bytes, args=(slow,), daemon=True).start()
        with pytest.raises(TimeoutError):
            munge_client.call_munged(str(socket_dir / "slow"), EncodeRequest(), 0.3)


def trickle_bytes(listening: socket.socket) -> None:
    connection, _ = listening.accept()
    with connection, contextlib.suppress(OSError):
        while True:
            connection.sendall(b"x")
            threading.Event().wait(0.05)


def test_large_response_reaches_slow_reader(server):
    payload = os.urandom(1 << 19)
    with connect(server, encode_request(EncodeRequest(payload))) as connection, connection.makefile("rb") as stream:
        assert is_serving(server.path)
        assert len(stream.read()) > 4 * len(payload) // 3


def test_socket_in_use_is_not_replaced(server):
    with pytest.raises(SocketInUseError):
        MungeSocket(server.path, KEY)
    assert is_serving(server.path)


def test_stale_socket_is_replaced(socket_dir):
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(socket_dir / "socket"))
    server = MungeSocket(str(socket_dir / "socket"), KEY)
    assert is_serving(server.path)
    server.close()
    assert not Path(server.path).exists()


@needs_root
def test_directory_lock_held_by_other_user_does_not_block_startup(socket_dir):
    with as_nobody():
        fd = os.open(socket_dir, os.O_RDONLY)
        fcntl.flock(fd, fcntl.LOCK_EX)
    thread = threading.Thread(target=lambda: MungeSocket(str(socket_dir / "socket"), KEY).close(), daemon=True)
    thread.start()
    thread.join(TIMEOUT_S)
    assert not thread.is_alive()
    os.close(fd)


@needs_root
def test_unwritable_directory_raises_permission_error(socket_dir):
    with as_nobody(), pytest.raises(PermissionError):
        MungeSocket(str(socket_dir / "socket"), KEY)


def test_concurrent_starts_leave_one_server_and_no_lock_file(socket_dir):
    (socket_dir / "socket.flurm-lock").touch()
    (socket_dir / "socket.flurm-lock").chmod(0o666)  # another user could have created it
    servers: list[MungeSocket] = []

    def serve():
        with contextlib.suppress(SocketInUseError):
            servers.append(MungeSocket(str(socket_dir / "socket"), KEY))

    threads = [threading.Thread(target=serve) for _ in range(20)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(TIMEOUT_S)
    assert len(servers) == 1 and is_serving(servers[0].path)
    servers[0].close()
    assert list(socket_dir.iterdir()) == []


def test_world_writable_directory_is_rejected_unless_sticky(socket_dir):
    (socket_dir / "open" / "below").mkdir(parents=True)
    (socket_dir / "open").chmod(0o777)
    for path in (socket_dir / "open" / "socket", socket_dir / "open" / "below" / "socket"):
        with pytest.raises(UnsafeSocketPathError, match="is world-writable"):
            MungeSocket(str(path), KEY)
    service = MungeService(str(socket_dir / "open" / "socket"), KEY)
    service.start()
    assert service.socket is None
    service.close()
    (socket_dir / "open").chmod(0o1777)
    MungeSocket(str(socket_dir / "open" / "socket"), KEY).close()


def test_non_socket_file_is_not_removed(socket_dir):
    (socket_dir / "socket").write_text("precious")
    with pytest.raises(NotASocketError):
        MungeSocket(str(socket_dir / "socket"), KEY)
    assert (socket_dir / "socket").read_text() == "precious"


def test_close_does_not_remove_successors_socket(server):
    Path(server.path).unlink()
    successor = MungeSocket(server.path, KEY)
    server.close()
    assert is_serving(successor.path)
    successor.close()


def test_created_directory_is_world_searchable(socket_dir):
    server = MungeSocket(str(socket_dir / "run" / "munge" / "socket"), KEY)
    server.close()
    assert stat.S_IMODE((socket_dir / "run" / "munge").stat().st_mode) == 0o755


def test_standby_takes_over_when_other_server_exits(server):
    service = MungeService(server.path, KEY, standby_s=0.05)
    service.start()
    assert service.socket is None
    server.close()
    wait_until(lambda: service.socket is not None)
    assert is_serving(server.path)
    service.close()


def test_overlong_socket_path_does_not_fail_startup(socket_dir):
    service = MungeService(str(socket_dir / ("x" * 120)), KEY)
    service.start()
    assert service.socket is None
    service.close()


@needs_munge
def test_log_reports_whether_running_munged_has_same_key(munged):
    for key, message in ((KEY, "which has the same key"), (MungeKey(bytes(128)), "a different key")):
        with structlog.testing.capture_logs() as logged:
            service = MungeService(munged, key)
            service.start()
            service.close()
        assert [message in line["event"] for line in logged] == [True], logged
