"""The user namespaces through which tasks enter a container, and the user's account in it.

Rootless Podman maps the user to root. Its way of keeping the user's ID would copy the whole image, so a nested user
namespace maps root back to the user instead. Either way, the host sees only the user.
"""

import contextlib
import os
import subprocess
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node.images.entry import ContainerError, login_shell
from flurm.portable import namespaces
from flurm.portable.sockets import message_pair, receive_message, send_message

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

_READY = b"ready"


def prepare_entry(plan: StepPlan, mount_namespace: int) -> list[int]:
    """Return the namespaces that a task must join, in order. Raises ContainerError or OSError."""
    owner = namespaces.owner_of(mount_namespace)
    outer = [mount_namespace] if namespaces.is_own_user_namespace(owner) else [owner, mount_namespace]
    parent_end, child_end = message_pair()
    if (pid := os.fork()) == 0:
        try:
            send_message(child_end, _READY, _set_up_inside(plan, outer))
        except (OSError, subprocess.SubprocessError) as error:
            send_message(child_end, os.fsencode(str(error)))
        finally:
            os._exit(0)
    child_end.close()
    with parent_end:
        message, nested = receive_message(parent_end, 4096, 1)
    os.waitpid(pid, 0)
    if message != _READY:
        raise ContainerError(f"cannot enter the container: {os.fsdecode(message)}")
    return [*outer, *nested]


def _set_up_inside(plan: StepPlan, outer: list[int]) -> list[int]:
    """Enter the container, add the user's account, and return the nested user namespace if one is needed."""
    for fd in outer[:-1]:
        namespaces.join(fd)
    uid, gid = (0, 0) if plan["image"]["options"].get("container_remap_root") else (plan["uid"], plan["gid"])
    nested = [] if uid == os.getuid() else [_create_user_namespace(uid, gid, plan["image"]["path"])]
    namespaces.join(outer[-1])
    with contextlib.suppress(OSError):  # The image may be read-only here, and most programs need no account.
        Path("/").chmod(0o755)  # Podman leaves it writable only with capabilities.
        _add_account(plan)
    return nested


def _create_user_namespace(uid: int, gid: int, path: str) -> int:
    """Return a new user namespace in which this process's IDs appear as `uid` and `gid`."""
    # Its first process must execute a program, because the maps of one that forbids tracing cannot be written.
    with subprocess.Popen(
        ["cat"], env={"PATH": path}, stdin=subprocess.PIPE, stdout=subprocess.PIPE,  # noqa: S607
        preexec_fn=partial(namespaces.unshare, namespaces.USER),  # There are no threads.
    ) as process:  # fmt: skip
        assert process.stdin is not None and process.stdout is not None
        os.write(process.stdin.fileno(), b".")
        process.stdout.read(1)  # Popen returns before the kernel has completed the exec.
        Path(f"/proc/{process.pid}/uid_map").write_bytes(b"%d %d 1" % (uid, os.getuid()))
        Path(f"/proc/{process.pid}/gid_map").write_bytes(b"%d %d 1" % (gid, os.getgid()))
        return os.open(f"/proc/{process.pid}/ns/user", os.O_RDONLY)


def _add_account(plan: StepPlan) -> None:
    name, uid, gid = plan["user"], plan["uid"], plan["gid"]
    _put_first(Path("/etc/passwd"), f"{name}:x:{uid}:{gid}::{plan['home']}:{login_shell(plan['shell'])}")
    _put_first(Path("/etc/group"), f"{name}:x:{gid}:")
    Path(plan["home"]).mkdir(parents=True, exist_ok=True)


def _put_first(path: Path, line: str) -> None:
    """Make a line override the image's own entries with the same name or ID."""
    old, new = path.read_bytes() if path.exists() else b"", os.fsencode(f"{line}\n")
    if new not in old:
        path.write_bytes(new + old)
