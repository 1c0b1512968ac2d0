"""The user's stored logins: one file with mode 0600 for each cluster.

The gateways' addresses change as controllers fail or join. They are in a second file, so that a running command never
rewrites a credential.
"""

import contextlib
import os
import re
import tempfile
from collections.abc import Sequence
from pathlib import Path

import msgspec

from flurm.client.errors import NotConfiguredError
from flurm.client.login_selection import LOCAL, SELECTION_FILE, logins_directory
from protocol.gateway import Account

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_ENDPOINT = re.compile(r"(?:[A-Za-z0-9._-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\]):[0-9]{1,5}")
MAX_ENDPOINTS = 16


class StoredLogin(msgspec.Struct, frozen=True):
    """A personal credential, the gateway that issued it, the cluster's CA in PEM format and the user's account."""

    name: str
    endpoint: str
    authority: str
    secret: str
    account: Account

    def __repr__(self) -> str:
        return f"StoredLogin({self.name!r}, {self.endpoint!r})"


def is_valid_name(name: str) -> bool:
    """Return whether a login can be stored under this name."""
    return name != LOCAL and bool(_NAME.fullmatch(name))


def is_valid_endpoint(text: str) -> bool:
    """Return whether a text has the form "host:port"."""
    return bool(_ENDPOINT.fullmatch(text)) and 0 < int(text.rpartition(":")[2]) < 65536


def list_names() -> list[str]:
    """Return the names of the stored logins."""
    return sorted(path.stem for path in Path(logins_directory()).glob("*.json") if is_valid_name(path.stem))


def load(name: str) -> StoredLogin:
    """Return a stored login. Raises NotConfiguredError."""
    if name not in list_names():
        raise NotConfiguredError(
            f"you are not logged in to a cluster named {name!r}; see `flurm remote list`, or run `flurm login URL`"
        )
    path = _path(f"{name}.json")
    try:
        if path.stat().st_mode & 0o077:
            raise NotConfiguredError(f"other users have access to the credential in {path}; run `chmod 600 {path}`")
        return msgspec.structs.replace(msgspec.json.decode(path.read_bytes(), type=StoredLogin), name=name)
    except (OSError, msgspec.DecodeError, UnicodeError) as error:
        raise NotConfiguredError(f"cannot read {path}: {error}; run `flurm login URL` again") from error


def save(login: StoredLogin) -> None:
    """Store a login. Raises OSError."""
    _path(f"{login.name}.gateways").unlink(missing_ok=True)
    _write(f"{login.name}.json", msgspec.json.encode(login))


def delete(name: str) -> None:
    """Delete a login, and its selection. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        if _path(SELECTION_FILE).read_bytes().strip() == name.encode():
            select(LOCAL)
    for suffix in ("json", "gateways"):
        _path(f"{name}.{suffix}").unlink(missing_ok=True)


def select(name: str) -> None:
    """Make commands use a login, or this host's own cluster if `name` is LOCAL. Raises OSError."""
    _write(SELECTION_FILE, f"{name}\n".encode())


def load_endpoints(login: StoredLogin) -> list[str]:
    """Return the known gateways of a cluster, beginning with the one that answered last."""
    try:
        known = _path(f"{login.name}.gateways").read_text(errors="replace").split()
    except OSError:
        known = []
    return merge_endpoints(known, [login.endpoint])


def save_endpoints(login: StoredLogin, endpoints: Sequence[str]) -> None:
    """Remember the gateways for later commands. If that fails, those begin with the address of the login."""
    with contextlib.suppress(OSError):
        _write(f"{login.name}.gateways", "".join(f"{endpoint}\n" for endpoint in endpoints).encode())


def merge_endpoints(*lists: Sequence[str]) -> list[str]:
    """Return the valid endpoints of several lists, in order and without duplicates."""
    return list(dict.fromkeys(item for items in lists for item in items if is_valid_endpoint(item)))[:MAX_ENDPOINTS]


def make_directory() -> None:
    """Create the directory of the logins, and check that it is writable. Raises OSError."""
    Path(logins_directory()).mkdir(mode=0o700, parents=True, exist_ok=True)
    tempfile.TemporaryFile(dir=logins_directory()).close()


def _path(file_name: str) -> Path:
    return Path(logins_directory(), file_name)


def _write(file_name: str, content: bytes) -> None:
    """Replace a file atomically with one that was never readable by others."""
    make_directory()
    fd, temporary = tempfile.mkstemp(prefix=".", dir=logins_directory())
    try:
        with os.fdopen(fd, "wb") as file:
            file.write(content)
        Path(temporary).replace(_path(file_name))
    finally:
        Path(temporary).unlink(missing_ok=True)
