"""Static checks that the programs named in slurm.conf, such as Prolog, can run on this host.

Each program is checked only on the hosts that run it, against the permissions of the user it runs as. Nothing is
executed.
"""

import contextlib
import os
import pwd
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path

from flurm.bridge.configure import DEFAULT_MAIL_PROGRAM
from flurm.config import Config
from flurm.config.power_actions import find_action
from flurm.config.slurmconf.cluster_keys import CLUSTER_KEYS
from flurm.config.slurmconf.value_types import PROGRAM, PROGRAMS
from flurm.node.prolog_epilog import program_settings
from flurm.slurm.name_service import uid_of
from flurm.slurm.site_programs import ProgramNotFoundError, expand_program_patterns
from flurm.util.terminal_text import sanitize_text

_SRUN_KEYS = ("SrunProlog", "SrunEpilog")
_JOB_USER_KEYS = ("TaskProlog", "TaskEpilog", *_SRUN_KEYS)
_NODE_KEYS = ("Prolog", "Epilog", "HealthCheckProgram", "UnkillableStepProgram", "RebootProgram", *_JOB_USER_KEYS)
"""All other programs run on the controller."""
_ROOT, _ANY_USER = 0, -1
_HEAD_BYTES = 256
"""The number of bytes that the kernel reads for a shebang line."""


def find_unrunnable_programs(config: Config, *, is_controller: bool, is_node: bool) -> Iterator[str]:
    """Yield a message for each configured program that cannot start on this host.

    On a host that is neither controller nor node, only srun's programs are checked.
    """
    for action in config.power_actions.values():
        if is_node if action.runs_on_node else is_controller:
            uid = _uid_to_check(config, "PowerAction", on_nodes=action.runs_on_node)
            for problem in _find_problems("PowerAction", action.argv[0], uid, on_nodes=action.runs_on_node):
                yield sanitize_text(f"PowerAction={action.name} cannot be run on this host: {problem}")
    for key, text in _configured_programs(config):
        on_nodes = key in _NODE_KEYS and not (key == "RebootProgram" and config.reboot_from_controller)
        if not ((is_node if on_nodes else is_controller) or (key in _SRUN_KEYS and not is_controller)):
            continue
        uid = _uid_to_check(config, key, on_nodes=on_nodes)
        for problem in _find_problems(key, text, uid, on_nodes=on_nodes):
            yield sanitize_text(f"{key}={text} cannot be run on this host: {problem}")


def _configured_programs(config: Config) -> Iterator[tuple[str, str]]:
    """Yield (slurm.conf key, value) for each configured program."""
    node_programs = program_settings(config)
    for key in CLUSTER_KEYS:
        is_script = key.name == "JobCompLoc" and config.job_comp_type == "jobcomp/script"
        if key.kind in (PROGRAM, PROGRAMS) or key.name in _SRUN_KEYS or is_script:
            value = getattr(node_programs if key.name in ("Prolog", "Epilog") else config, key.setting)
            for text in value if key.kind is PROGRAMS else [value]:
                if text and text.lower() != "none" and text != DEFAULT_MAIL_PROGRAM and not find_action(config, text):
                    yield key.name, text


def _uid_to_check(config: Config, key: str, *, on_nodes: bool) -> int:
    """Return the UID that must be able to run the program in the slurm.conf setting `key`.

    `_ANY_USER` (-1) stands for an arbitrary job owner. A caller other than root may not be the daemons' user. In that
    case only root's requirements are checked.
    """
    current_uid = os.geteuid()
    if key in _JOB_USER_KEYS:
        return current_uid or _ANY_USER
    if on_nodes or key.startswith(("SlurmctldPrimary", "JobComp")):
        return _ROOT
    uid = int(config.slurm_user) if config.slurm_user.isdecimal() else uid_of(config.slurm_user)
    return uid if uid is not None and current_uid in (_ROOT, uid) else _ROOT


def _find_problems(key: str, text: str, uid: int, *, on_nodes: bool) -> Iterator[str]:
    """Yield the reasons why `uid` cannot run the programs that the setting `key=text` names."""
    paths = [text]
    if key in ("Prolog", "Epilog"):
        with contextlib.suppress(ProgramNotFoundError):
            paths = expand_program_patterns((text,))
    elif key == "RebootProgram" and on_nodes and not os.path.lexists(text):
        paths = [word for word in text.split()[:1] if word.startswith("/")]  # The shell interprets the rest.
    for path in paths:
        resolved = Path(path if "/" in path else _find_in_path(path) or path)
        with contextlib.suppress(PermissionError):  # The program's user may have access that the caller lacks.
            if problem := _file_problem(resolved, uid) or _script_problem(resolved, uid):
                yield problem


def _find_in_path(name: str) -> str | None:
    """Return the path of the program `name` in $PATH or the default search path, or None."""
    return shutil.which(name) or shutil.which(name, path=os.defpath)


def _file_problem(path: Path, uid: int) -> str | None:
    """Return why the file's type, permissions or mount keep `uid` from executing it, or None."""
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
    inaccessible = next(
        (component for component in (*reversed(real.parents), real) if not _has_permission(uid, component, os.X_OK)),
        None,
    )
    return f"{inaccessible} is not accessible to {_describe_user(uid)}" if inaccessible else None


def _script_problem(path: Path, uid: int) -> str | None:
    """Return the problem with a script's shebang line, readability or interpreter, or None."""
    with path.open("rb") as file:
        head = file.read(_HEAD_BYTES)
    if not head.startswith(b"#!"):
        return None if b"\0" in head else f"{path} does not begin with #! and its interpreter"
    line = os.fsdecode(head[2:].partition(b"\n")[0])
    if line.endswith("\r"):
        return f"{path} has DOS line endings"
    if not _has_permission(uid, path, os.R_OK):
        return f"{path} may not be read by {_describe_user(uid)}"
    match line.split():
        case []:
            return f"{path} names no interpreter after #!"
        case ["/usr/bin/env", name] if name.isidentifier() and not _find_in_path(name):
            return f"its interpreter {name} is not in the PATH"
        case words:
            problem = _file_problem(Path(words[0]), uid)
            return problem and f"bad interpreter: {problem}"


def _has_permission(uid: int, path: Path, permission: int) -> bool:
    """Return whether the mode bits grant `uid` the permission. A POSIX ACL is assumed to grant it."""
    if uid == _ROOT:
        return True
    with contextlib.suppress(OSError, AttributeError):
        if "system.posix_acl_access" in os.listxattr(path):
            return True
    info = path.stat()
    if uid == _ANY_USER:
        return bool(info.st_mode & permission or (info.st_gid and info.st_mode >> 3 & permission))
    return bool(info.st_mode >> (6 if info.st_uid == uid else 3 if info.st_gid in _group_ids(uid) else 0) & permission)


def _group_ids(uid: int) -> list[int]:
    """Return the user's primary and supplementary group IDs, or [] for an unknown UID."""
    with contextlib.suppress(KeyError):
        entry = pwd.getpwuid(uid)
        return os.getgrouplist(entry.pw_name, entry.pw_gid)
    return []


def _describe_user(uid: int) -> str:
    """Name the user who runs a program such as Prolog, for a message about permissions."""
    return "the job owners who run the program" if uid == _ANY_USER else f"uid {uid}, which runs the program"
