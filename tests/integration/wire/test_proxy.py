"""Tests of `flurm wire proxy` between Slurm's clients and a controller, and with non-Slurm traffic."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from flurm.client.wire.recordings import read_messages
from flurm.config import load, render_slurm_conf
from tests.support.controller.in_process import running_controller
from tests.support.protocol.wire_data import recorded_frames

TIMEOUT_S = 30
FLURM = [sys.executable, "-m", "flurm.cli.main"]


class ProxyProcess:
    """A running `flurm wire proxy`."""

    def __init__(self, target_port: int, out: Path) -> None:
        args = [
            *FLURM,
            "wire",
            "proxy",
            "--listen",
            "127.0.0.1:0",
            "--to",
            f"127.0.0.1:{target_port}",
            "--out",
            str(out),
        ]
        self.out = out
        self.process = subprocess.Popen(args, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout is not None
        first = self.process.stdout.readline()
        self.port = int(first.split()[2].rstrip(",").rpartition(":")[2])

    def stop(self, signum: signal.Signals) -> str:
        """Stop the proxy with a signal, assert a clean exit and return its output."""
        self.process.send_signal(signum)
        output = self.process.communicate(timeout=TIMEOUT_S)[0]
        assert self.process.returncode == 0
        return output


@contextlib.contextmanager
def running_proxy(target_port: int, out: Path) -> Iterator[ProxyProcess]:
    proxy = ProxyProcess(target_port, out)
    try:
        yield proxy
    finally:
        if proxy.process.poll() is None:
            proxy.process.kill()
            proxy.process.wait()


def run_wire_check(out: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*FLURM, "wire", "check", str(out)], capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )


@contextlib.contextmanager
def running_munged(directory: Path) -> Iterator[tuple[Path, Path]]:
    """Run a private munged and yield the paths of its key and socket."""
    directory.mkdir(mode=0o755)
    key, sock = directory / "munge.key", directory / "socket"
    key.write_bytes(os.urandom(128))
    key.chmod(0o400)
    files = {"key-file": key, "socket": sock, "pid-file": directory / "pid", "log-file": directory / "log",
             "seed-file": directory / "seed"}  # fmt: skip
    args = ["munged", "--foreground", "--force", *(f"--{name}={path}" for name, path in files.items())]
    process = subprocess.Popen(args, stderr=subprocess.DEVNULL)
    try:
        deadline_s = time.monotonic() + TIMEOUT_S
        while not sock.exists():
            assert process.poll() is None and time.monotonic() < deadline_s, "munged did not come up"
            time.sleep(0.01)
        yield key, sock
    finally:
        process.terminate()
        process.wait()


@pytest.mark.slurm
@pytest.mark.skipif(not all(map(shutil.which, ("squeue", "munged"))), reason="slurm-client and munge are not installed")
def test_proxy_is_transparent_to_slurm_clients_and_records_exactly(tmp_path):
    with (
        running_munged(tmp_path / "munge") as (key, sock),
        running_controller(tmp_path, munge_key=str(key), munge_socket=str(sock)),
    ):
        config = load(tmp_path / "flurm.toml")
        with running_proxy(config.slurmctld_port, tmp_path / "out") as proxy:
            text = render_slurm_conf(config, for_client=True)
            conf = tmp_path / "slurm.conf"
            conf.write_text(text.replace(f"SlurmctldPort={config.slurmctld_port}", f"SlurmctldPort={proxy.port}"))
            environment = {**os.environ, "SLURM_CONF": str(conf)}

            def run_client(*args: str) -> str:
                return subprocess.run(
                    args, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=True, cwd=tmp_path
                ).stdout

            job = run_client("sbatch", "--parsable", "--hold", "--wrap", "true").strip()
            assert run_client("squeue", "-h", "-o", "%i %t").split() == [job, "PD"]
            output = proxy.stop(signal.SIGTERM)
    assert "-> REQUEST_SUBMIT_BATCH_JOB" in output
    names = [item.name for item in read_messages(tmp_path / "out" / "frames.bin")]
    assert "RESPONSE_SUBMIT_BATCH_JOB" in names and "RESPONSE_JOB_INFO" in names
    result = run_wire_check(tmp_path / "out")
    assert result.returncode == 0, result.stdout
    assert result.stdout.splitlines()[-1] == f"frames {len(names)} exact {len(names)}"


class ScriptedServer:
    """A TCP server that handles one connection per (request size, reply) pair, ignoring request contents."""

    def __init__(self, *exchanges: tuple[int, bytes]) -> None:
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.port = self.socket.getsockname()[1]
        self.thread = threading.Thread(target=self._serve, args=(exchanges,), daemon=True)
        self.thread.start()

    def _serve(self, exchanges: tuple[tuple[int, bytes], ...]) -> None:
        for expected, reply in exchanges:
            with self.socket.accept()[0] as connection:
                read_exactly(connection, expected)
                connection.sendall(reply)

    def close(self) -> None:
        self.thread.join(TIMEOUT_S)
        self.socket.close()


def read_exactly(connection: socket.socket, size: int) -> bytes:
    connection.settimeout(TIMEOUT_S)
    data = b""
    while len(data) < size:
        chunk = connection.recv(size - len(data))
        assert chunk, "closed too early"
        data += chunk
    return data


def with_length_prefix(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big") + data


def send_and_receive(port: int, request: bytes, size: int) -> bytes:
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(request)
        return read_exactly(connection, size)


def test_non_slurm_traffic_is_forwarded_and_recorded_as_stream(tmp_path):
    frame = with_length_prefix(recorded_frames("24.11")[0])
    server = ScriptedServer((len(frame), frame), (18, b"HTTP/1.1 405 No\r\n\r\n"))
    with running_proxy(server.port, tmp_path / "out") as proxy:
        assert send_and_receive(proxy.port, frame, len(frame)) == frame
        assert send_and_receive(proxy.port, b"GET / HTTP/1.1\r\n\r\n", 19) == b"HTTP/1.1 405 No\r\n\r\n"
        server.close()
        proxy.stop(signal.SIGINT)
    kinds = [item.kind for item in read_messages(tmp_path / "out" / "frames.bin")]
    assert kinds == ["rpc", "rpc", "stream", "stream"]
    result = run_wire_check(tmp_path / "out")
    assert (result.returncode, result.stdout.splitlines()[-1]) == (0, "frames 2 exact 2 raw 2")


def test_message_truncated_by_disconnect_is_recorded(tmp_path):
    frame = with_length_prefix(recorded_frames("24.11")[0])
    server = ScriptedServer((20, b""))
    with running_proxy(server.port, tmp_path / "out") as proxy:
        with socket.create_connection(("127.0.0.1", proxy.port)) as connection:
            connection.sendall(frame[:20])
            server.close()
            assert connection.recv(1) == b""
        proxy.stop(signal.SIGTERM)
    assert [(item.kind, item.data) for item in read_messages(tmp_path / "out" / "frames.bin")] == [
        ("stream", frame[:20])
    ]
    assert {path.stat().st_mode & 0o777 for path in (tmp_path / "out").iterdir()} == {0o600}  # They hold credentials.


def test_existing_recording_is_not_overwritten(tmp_path):
    (tmp_path / "frames.bin").write_bytes(b"")
    args = [*FLURM, "wire", "proxy", "--listen", "127.0.0.1:0", "--to", "127.0.0.1:1", "--out", str(tmp_path)]
    result = subprocess.run(args, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert result.returncode == 1 and "already contains a recording" in result.stderr


def test_unreachable_server_is_reported_and_client_disconnected(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as placeholder:
        port = placeholder.getsockname()[1]
    with running_proxy(port, tmp_path / "out") as proxy:
        with socket.create_connection(("127.0.0.1", proxy.port)) as connection:
            connection.settimeout(TIMEOUT_S)
            assert connection.recv(1) == b""
        assert f"#1 cannot reach 127.0.0.1:{port}" in proxy.stop(signal.SIGTERM)
    assert json.loads((tmp_path / "out" / "meta.json").read_text())["frames"] == []
