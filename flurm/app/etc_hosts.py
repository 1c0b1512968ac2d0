"""Adds a cluster's host names to the text of /etc/hosts, and takes them out again.

Each line that FLURM writes ends in a comment that names the cluster, so the file alone says how to undo the change:

    127.0.0.1 localhost # flurm lab replaced: 127.0.0.1 localhost node1
    # flurm lab replaced: 127.0.1.1 node1
    10.0.0.11 node1 # flurm lab

A loopback line has to give up the host's own name, because the resolver would otherwise return both addresses. Every
other line belongs to the administrator, and its names take precedence.
"""

import errno
import ipaddress
import os
import re
import shutil
from collections.abc import Sequence
from pathlib import Path

from flurm.bridge.host_addresses import HostAddress
from flurm.net.hosts import is_ip_address
from flurm.portable.files import overwrite_in_place
from flurm.util.atomic_write import temp_path_for

_LABEL = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}", re.I | re.A)
_RESERVED = re.compile(r"localhost\d*|ip6-.*|loopback|broadcasthost|wpad|metadata|instance-data|\d+|0x[\da-f]*", re.I)
"""Names that programs look up for their own purposes, or read as a number."""
_CANNOT_REPLACE = (errno.EBUSY, errno.EROFS, errno.EXDEV, errno.EPERM, errno.EACCES)


def is_publishable(name: str) -> bool:
    """Return whether a name that another host has chosen may be added. A name with a dot could be anyone's domain."""
    return bool(_LABEL.fullmatch(name)) and not _RESERVED.fullmatch(name)


def parse_address(text: str) -> str | None:
    """Return the IP address by which other hosts can reach one, or None if `text` is anything else."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    address = getattr(address, "ipv4_mapped", None) or address
    is_unusable = "%" in text or address.is_loopback or address.is_unspecified or address.is_multicast
    return None if is_unusable else str(address)


def add_hosts(
    text: str, cluster: str, hosts: Sequence[HostAddress], own_names: Sequence[str], own_address: str | None
) -> str:
    """Return `text` with exactly these hosts of the cluster. Among hosts that claim one name, the first gets it.

    `own_names` are this host's, and resolve to `own_address`. If that is None, they stay as they are.
    """
    lines, tag = remove_hosts(text, cluster).split("\n"), _tag(cluster)
    own = [name for name in dict.fromkeys(own_names) if re.fullmatch(r"[\w.-]+", name, re.A)]
    own = [name for name in own if not _RESERVED.fullmatch(name.partition(".")[0])]
    if own_address:
        lines = [_take_from_loopback(line, {name.lower() for name in own}, tag) for line in lines]
    taken = {name.lower() for line in lines for name in _words(line)[1:]}
    names_at: dict[str, list[str]] = {}

    def claim(name: str, address: str | None) -> None:
        """Give a name to an address, unless it is taken."""
        if address and name.lower() not in taken:
            names_at.setdefault(address, []).append(name)
        taken.add(name.lower())

    for name in own:
        claim(name, own_address)
    for name, address in (*((h.name, h.address) for h in hosts), *((h.hostname, h.address) for h in hosts)):
        if is_publishable(name):
            claim(name, parse_address(address))
    end = len(lines) - (lines[-1] == "")  # The file keeps its final newline, or its lack of one.
    lines[end:end] = [f"{address} {' '.join(names)} {tag}" for address, names in names_at.items()]
    return "\n".join(lines)


def remove_hosts(text: str, cluster: str) -> str:
    """Return `text` without the changes of `add_hosts`. A replaced line that someone has since edited stays."""
    tag, lines = _tag(cluster), []
    for line in text.split("\n"):
        kept, is_replaced, original = line.partition(f"{tag} replaced: ")
        if is_replaced:
            lines.append(original if set(_words(kept)) <= set(_words(original)) else kept.rstrip())
        elif not line.rstrip().endswith(f" {tag}"):
            lines.append(line)
    return "\n".join(lines)


def list_hosts(text: str, cluster: str) -> list[HostAddress]:
    """Return the names that `add_hosts` has added."""
    lines = (_words(line) for line in text.split("\n") if line.rstrip().endswith(f" {_tag(cluster)}"))
    return [HostAddress(name, words[0]) for words in lines for name in words[1:]]


def read(path: Path) -> str:
    """Return the text of a hosts file in a form that `write` turns into the same bytes. Raises OSError."""
    try:
        return path.read_bytes().decode("latin-1")
    except FileNotFoundError:
        return ""


def write(path: Path, text: str) -> None:
    """Replace a hosts file, atomically unless it is a mount point, as in a container. Raises OSError."""
    path, data = path.resolve(), text.encode("latin-1")
    try:
        with temp_path_for(path) as temporary:
            with temporary.open("xb") as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            temporary.chmod(0o644)
            if path.exists():
                os.chown(temporary, path.stat().st_uid, path.stat().st_gid)
                shutil.copystat(path, temporary)  # This includes the SELinux label.
                os.utime(temporary)
            temporary.replace(path)
    except OSError as error:
        if error.errno not in _CANNOT_REPLACE:
            raise
        with path.open("r+b", buffering=0) as mounted:
            overwrite_in_place(mounted.fileno(), data)


def _tag(cluster: str) -> str:
    return "# flurm " + re.sub(r"[^!-~]", "_", cluster)


def _words(line: str) -> list[str]:
    """Return a line's address and names, or nothing for a line that the resolver ignores."""
    words = re.findall(r"\S+", line.partition("#")[0], re.A)
    return words if words and is_ip_address(words[0]) else []


def _take_from_loopback(line: str, names: set[str], tag: str) -> str:
    words = _words(line)
    others = [word for word in words[1:] if word.lower() not in names]
    if len(others) == len(words[1:]) or not (words[0].startswith("127.") or words[0] == "::1"):
        return line
    return " ".join([*([words[0], *others] if others else []), f"{tag} replaced: {line}"])
