"""Which of a site's programs could not be run on this host, found out without running any.

The keys are those that the table of slurm.conf calls programs, and a few that may name one. Each is looked for only on
the hosts that run it, and held against the user that it runs as.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path

from flurm.bridge.configure import DEFAULT_MAIL_PROGRAM
from flurm.bridge.users import uid_of
from flurm.config import Config
from flurm.config.slurmconf import CLUSTER_KEYS
from flurm.config.slurmconf.kinds import PROGRAM, PROGRAMS
from flurm.console.visible import visible
from flurm.node.programs import NoSuchProgram, matching, programs_of

__all__ = ["unrunnable"]

_OF_SRUN = ("SrunProlog", "SrunEpilog")
_AS_ANYBODY = ("TaskProlog", "TaskEpilog", *_OF_SRUN)
_ON_NODES = ("Prolog", "Epilog", "HealthCheckProgram", "UnkillableStepProgram", "RebootProgram", *_AS_ANYBODY)
"""The others are the controller's."""
_ROOT, _ANYBODY = 0, -1
_HEAD_BYTES = 256
"""So much the kernel reads for the line with #!."""


def unrunnable(config: Config, *, is_controller: bool, is_node: bool) -> Iterator[str]:
    """A line for each program that would not start. A host that is neither of the two runs only those of srun."""
    for key, text in _named(config):
        on_nodes = key in _ON_NODES and not (key == "RebootProgram" and config.reboot_from_controller)
        if not ((is_node if on_nodes else is_controller) or (key in _OF_SRUN and not is_controller)):
            continue
        uid = _runs_as(config, key, on_nodes=on_nodes)
        for fault in _faults(key, text, uid, on_nodes=on_nodes):
            yield visible(f"{key}={text} cannot be run on this host: {fault}")


def _named(config: Config) -> Iterator[tuple[str, str]]:
    of_nodes = programs_of(config)
    for key in CLUSTER_KEYS:
        is_script = key.name == "JobCompLoc" and config.job_comp_type == "jobcomp/script"
        if key.kind in (PROGRAM, PROGRAMS) or key.name in _OF_SRUN or is_script:
            value = getattr(of_nodes if key.name in ("Prolog", "Epilog") else config, key.sets)
            for text in value if key.kind is PROGRAMS else [value]:
                if text and text.lower() != "none" and text != DEFAULT_MAIL_PROGRAM:
                    yield key.name, text


def _runs_as(config: Config, key: str, *, on_nodes: bool) -> int:
    """Who is not root may well be another than the daemons' user, and then asks no more than root would need."""
    own = os.geteuid()
    if key in _AS_ANYBODY:
        return own or _ANYBODY
    if on_nodes or key.startswith(("SlurmctldPrimary", "JobComp")):
        return _ROOT
    uid = int(config.slurm_user) if config.slurm_user.isdecimal() else uid_of(config.slurm_user)
    return uid if uid is not None and own in (_ROOT, uid) else _ROOT


def _faults(key: str, text: str, uid: int, *, on_nodes: bool) -> Iterator[str]:
    paths = [text]
    if key in ("Prolog", "Epilog"):
        with contextlib.suppress(NoSuchProgram):
            paths = matching((text,))
    elif key == "RebootProgram" and on_nodes and not os.path.lexists(text):
        paths = [word for word in text.split()[:1] if word.startswith("/")]  # the rest is the shell's matter
    for path in paths:
        found = Path(path if "/" in path else _in_path(path) or path)
        with contextlib.suppress(PermissionError):  # closed to who asks, which says nothing of who runs it
            if fault := _of_file(found, uid) or _of_text(found, uid):
                yield fault


def _in_path(name: str) -> str | None:
    return shutil.which(name) or shutil.which(name, path=os.defpath)


def _of_file(path: Path, uid: int) -> str | None:
    try:
        mode = path.stat().st_mode
    except PermissionError:
        raise
    except OSError as error:
        return f"{path} does not exist" if isinstance(error, FileNotFoundError) else f"{path}: {error.strerror}"
    if not stat.S_ISREG(mode):
        return f"{path} is {'a directory' if stat.S_ISDIR(mode) else 'not a regular file'}"
    if not mode & 0o111:
        return f"{path} is not executable"
    if os.statvfs(path).f_flag & getattr(os, "ST_NOEXEC", 0):
        return f"{path} is on a file system that is mounted noexec"
    real = path.resolve()
    closed = next((each for each in (*reversed(real.parents), real) if not _may(uid, each, os.X_OK)), None)
    return f"{closed} is not accessible to {_who(uid)}" if closed else None


def _of_text(path: Path, uid: int) -> str | None:
    with path.open("rb") as file:
        head = file.read(_HEAD_BYTES)
    if not head.startswith(b"#!"):
        return None if b"\0" in head else f"{path} does not begin with #! and its interpreter"
    line = os.fsdecode(head[2:].partition(b"\n")[0])
    if line.endswith("\r"):
        return f"{path} has DOS line endings"
    if not _may(uid, path, os.R_OK):
        return f"{path} may not be read by {_who(uid)}"
    match line.split():
        case []:
            return f"{path} names no interpreter after #!"
        case ["/usr/bin/env", name] if name.isidentifier() and not _in_path(name):
            return f"its interpreter {name} is not in the PATH"
        case words:
            fault = _of_file(Path(words[0]), uid)
            return fault and f"bad interpreter: {fault}"


def _may(uid: int, path: Path, right: int) -> bool:
    """By the mode; where there is an access list as well, that is taken to allow it."""
    if uid == _ROOT:
        return True
    with contextlib.suppress(OSError, AttributeError):
        if "system.posix_acl_access" in os.listxattr(path):
            return True
    seen = path.stat()
    if uid == _ANYBODY:
        return bool(seen.st_mode & right or (seen.st_gid and seen.st_mode >> 3 & right))
    return bool(seen.st_mode >> (6 if seen.st_uid == uid else 3 if seen.st_gid in _groups(uid) else 0) & right)


def _groups(uid: int) -> list[int]:
    with contextlib.suppress(KeyError):
        entry = pwd.getpwuid(uid)
        return os.getgrouplist(entry.pw_name, entry.pw_gid)
    return []


def _who(uid: int) -> str:
    return "the job owners who run the program" if uid == _ANYBODY else f"uid {uid}, which runs the program"
