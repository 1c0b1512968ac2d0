"""Decode messages encoded by `protocol` with Slurm's own library.

`SlurmLibrary(release)` runs `libslurm.c` in a subprocess with the library of 22.05 (from the host), or of 24.11 or
26.05 (from the Debian root file systems of `tests.support.slurm.chroots`). No root privileges are needed. A crash or
hang is reported as the result of the message that caused it, and the next message gets a new process.
"""

import atexit
import shutil
import subprocess
from functools import cache
from pathlib import Path
from struct import Struct
from tempfile import mkdtemp
from typing import NamedTuple

from flurm.node.event_loop import wait_readable
from protocol import versions
from protocol.constants import DbdMessageType
from tests.support.slurm.chroots import SID, TRIXIE

__all__ = ["LIBRARY_BY_VERSION", "DecodeResult", "SlurmLibrary", "unavailable_reason"]

LIBRARY_BY_VERSION = {
    "22.05": "22.05",
    "23.02": "24.11",
    "23.11": "24.11",
    "24.05": "24.11",
    "24.11": "24.11",
    "25.05": "26.05",
    "25.11": "26.05",
    "26.05": "26.05",
}
"""The library release that decodes each protocol version, as used to build the table of accepted messages."""

_ROOTS = {"22.05": Path("/"), "24.11": TRIXIE.directory(), "26.05": SID.directory()}
_REQUEST_HEADER = Struct(">BHHI")
_RESPONSE_HEADER = Struct(">iII")
_TIMEOUT_S = 20
_CONF = """\
ClusterName=test
SlurmctldHost=localhost
AuthType=auth/none
CredType={cred}
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
GresTypes=gpu
NodeName=n1 NodeHostname=localhost CPUs=1 Gres=gpu:1
PluginDir={plugins}
"""


class DecodeResult(NamedTuple):
    """The result of decoding one message with libslurm.

    It holds the return code, the number of bytes consumed, a description of any crash or hang, and the library's own
    encoding of the message if that was requested.
    """

    code: int
    consumed: int
    crash: str = ""
    repacked: bytes = b""


def unavailable_reason(release: str) -> str | None:
    """Return why the library of a release cannot be used on this host, or None if it can."""
    if shutil.which("gcc") is None:
        return "no gcc"
    if not _find_libraries(release):
        return f"no libslurmfull of Slurm {release} below {_ROOTS[release]}"
    return None


class SlurmLibrary:
    """The libslurm of one release, loaded in a subprocess."""

    def __init__(self, release: str) -> None:
        self.release = release
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> SlurmLibrary:
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def unpack(self, msg_type: int, body: bytes, version: int, *, repack: bool = False) -> DecodeResult:
        """Decode one body with the library and, with `repack`, encode it again (except accounting messages)."""
        process = self._process or self._start()
        is_dbd = msg_type in _DBD_MESSAGE_TYPES
        data = msg_type.to_bytes(2, "big") + body if is_dbd else body
        assert process.stdin is not None and process.stdout is not None
        try:
            process.stdin.write(_REQUEST_HEADER.pack(2 if repack else is_dbd, msg_type, version, len(data)) + data)
            process.stdin.flush()
        except BrokenPipeError:
            return self._handle_crash()
        if not wait_readable([process.stdout.fileno()], _TIMEOUT_S):
            self._stop()
            return DecodeResult(-1, 0, f"no answer within {_TIMEOUT_S} s")
        response = process.stdout.read(_RESPONSE_HEADER.size)
        if len(response) < _RESPONSE_HEADER.size:
            return self._handle_crash()
        code, consumed, length = _RESPONSE_HEADER.unpack(response)
        return DecodeResult(code, consumed - 2 * is_dbd, "", process.stdout.read(length))

    def _start(self) -> subprocess.Popen[bytes]:
        root, library = _ROOTS[self.release], _find_libraries(self.release)[0]
        program = _compile_driver()
        conf = program.parent / f"slurm-{self.release}.conf"
        cred = "cred/none" if self.release == "22.05" else "auth/none"
        conf.write_text(_CONF.format(plugins=library.parent, cred=cred))
        command = [str(program), str(library), str(conf)]
        # A library newer than the host's C library needs the loader of its own root file system.
        if root != Path("/"):
            loader = next(iter(sorted(root.glob("usr/lib*/ld-linux-*"))))
            command[:0] = [str(loader), "--library-path", str(library.parent.parent)]
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
        return self._process

    def _handle_crash(self) -> DecodeResult:
        assert self._process is not None
        status = self._process.wait(_TIMEOUT_S)
        self._stop()
        return DecodeResult(-1, 0, f"the library's process ended with {status}")

    def _stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.communicate()
            self._process = None


_DBD_MESSAGE_TYPES = frozenset(map(int, DbdMessageType))


def _find_libraries(release: str) -> list[Path]:
    return sorted(_ROOTS[release].glob("usr/lib/*/slurm-wlm/libslurmfull.so"))


@cache
def _compile_driver() -> Path:
    directory = Path(mkdtemp(prefix="flurm-libslurm-"))
    atexit.register(shutil.rmtree, directory)
    program = directory / "libslurm"
    source = Path(__file__).with_suffix(".c")
    subprocess.run(["gcc", "-O1", "-rdynamic", "-o", str(program), str(source)], check=True)
    return program


def library_release_for(version: int) -> str:
    """Return the release of the library that decodes messages of `version`."""
    return LIBRARY_BY_VERSION[versions.name(version)]
