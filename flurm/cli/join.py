"""What `flurmd --token` does first: get the cluster's key, unless it is here already."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable
from pathlib import Path

from actors.net.joining.asking import CalledOff, JoinFailed, fetch_key
from actors.net.joining.tokens import BadToken, Claims, read
from flurm.drafts import draft_of
from flurm.storage import trusted_paths
from flurm.uninterrupted import uninterrupted

_FIRST_BEHIND_NAME, _ARG_START, _ARG_END = 3, 48, 49
"""Fields of /proc/PID/stat, as proc(5) counts them."""

__all__ = ["BadToken", "JoinFailed", "claims_of", "ensure_key", "hide_argument"]


def claims_of(token: str) -> tuple[Claims, str]:
    """What the token says that was given, itself or in a file; and the token. Raises BadToken, OSError."""
    text = token if token.count(".") == 2 and token.startswith("eyJ") else Path(token).read_text(errors="replace")
    return read(text), text


def hide_argument(text: str) -> None:
    """Have the list of processes show an argument of this program no longer: all users of the host can read that."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    begin, end = (int(fields[number - _FIRST_BEHIND_NAME]) for number in (_ARG_START, _ARG_END))
    with contextlib.suppress(OSError), open("/proc/self/mem", "r+b", buffering=0) as memory:
        memory.seek(begin)
        place = memory.read(end - begin).find(text.encode())
        if place >= 0:
            memory.seek(begin + place)
            memory.write(b"x" * len(text.encode()))


def ensure_key(claims: Claims, token: str, path: Path, node: str, tell: Callable[[str], None] | None = None) -> bool:
    """Have the cluster's key in the file at `path`; whether it was fetched now. Raises JoinFailed, OSError.

    A key that is there stays, so that a node can be restarted long after its token has expired. SIGINT and SIGTERM
    wait for the answer of a controller that is being asked, but not for the next one.
    """
    if path.exists():
        return False
    with uninterrupted() as came, contextlib.suppress(CalledOff):
        ends = {signal.SIGINT, signal.SIGTERM}
        _keep(path, lambda: fetch_key(claims, token, node, tell=tell, is_wanted=lambda: ends.isdisjoint(came)))
    return path.exists()


def _keep(path: Path, fetch: Callable[[], bytes]) -> None:
    os.close(trusted_paths.make_directory(path.parent))
    with draft_of(path) as draft, os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(b"\0")  # asking uses the token up: first see that there is room for the answer
        file.flush()
        file.seek(0)
        file.write(fetch())
        file.flush()
        os.fsync(file.fileno())
        draft.rename(path)
