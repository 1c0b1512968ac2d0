"""Reads a join token from the command line, and fetches the cluster key for `flurmd --token`."""

import contextlib
import os
import signal
from collections.abc import Callable
from pathlib import Path

from flurm.controller.join.client import JoinCancelledError, JoinError, fetch_key
from flurm.controller.join.tokens import InvalidJoinTokenError, JoinClaims, decode_unverified
from flurm.portable import trusted_paths
from flurm.util.atomic_write import temp_path_for
from flurm.util.deferred_signals import defer_signals
from protocol.auth.tokens import MAX_TOKEN_LENGTH

_FIRST_AFTER_COMM, _ARG_START, _ARG_END = 3, 48, 49
"""Field numbers in /proc/PID/stat, as listed in proc(5)."""

__all__ = ["InvalidJoinTokenError", "JoinError", "ensure_key", "hide_argument", "load_token"]


def load_token(token: str) -> tuple[JoinClaims, str]:
    """Return the claims and text of a join token, given literally or as a file path.

    Raises `InvalidJoinTokenError`.
    """
    if token.lstrip().startswith("eyJ") and not os.access(token, os.F_OK):
        return decode_unverified(token), token
    try:
        with Path(token).open(encoding="utf-8-sig") as file:
            text = "".join(file.read(4 * MAX_TOKEN_LENGTH).split())  # A mail program may have added line breaks.
    except UnicodeError:
        raise InvalidJoinTokenError(f"invalid join token: the file {token} is not UTF-8 text") from None
    except OSError as error:
        raise InvalidJoinTokenError(
            f"invalid join token: {token[:100]} is neither a token nor a readable file: {error.strerror}"
        ) from error
    return decode_unverified(text), text


def hide_argument(text: str) -> None:
    """Overwrite `text` in this process's command line, which all users of the host can read."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    begin, end = (int(fields[number - _FIRST_AFTER_COMM]) for number in (_ARG_START, _ARG_END))
    with contextlib.suppress(OSError), open("/proc/self/mem", "r+b", buffering=0) as memory:
        memory.seek(begin)
        offset = memory.read(end - begin).find(text.encode())
        if offset >= 0:
            memory.seek(begin + offset)
            memory.write(b"x" * len(text.encode()))


def ensure_key(
    claims: JoinClaims, token: str, path: Path, node: str, notify: Callable[[str], None] | None = None
) -> bool:
    """Fetch the cluster key to `path` if it is missing, and return whether it was fetched.

    An existing key is kept, so a node can restart after its token has expired. SIGINT and SIGTERM take effect after the
    request in progress, before the next controller is tried. Raises `JoinError` or OSError.
    """
    if path.exists():
        return False
    with defer_signals() as received_signals, contextlib.suppress(JoinCancelledError):
        stop_signals = {signal.SIGINT, signal.SIGTERM}
        _fetch_and_store_key(
            path,
            lambda: fetch_key(
                claims, token, node, on_wait=notify, is_wanted=lambda: stop_signals.isdisjoint(received_signals)
            ),
        )
    return path.exists()


def _fetch_and_store_key(path: Path, fetch: Callable[[], bytes]) -> None:
    """Atomically write the result of `fetch` to `path` with mode 0600."""
    os.close(trusted_paths.make_directory(path.parent))
    with (
        temp_path_for(path) as temp_path,
        os.fdopen(os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file,
    ):
        file.write(b"\0")  # Fetching consumes the token, so first check that the disk has space.
        file.flush()
        file.seek(0)
        file.write(fetch())
        file.flush()
        os.fsync(file.fileno())
        temp_path.rename(path)
