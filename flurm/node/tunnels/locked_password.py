"""Sessions for root on a host that has locked root's password, as Ubuntu does.

Without PAM, sshd refuses even the key of an account whose password is locked. Only root's sshd notices, because others
cannot read the shadow file. PAM is no way out, since its modules would move the session out of the job's cgroup. So
that sshd sees a stand-in for the shadow file, in a mount namespace of its own, until the session starts.
"""

import contextlib
import os
import pwd
from pathlib import Path

from flurm.node import private_dirs
from flurm.portable.syscalls import call_libc

SHADOW = Path("/etc/shadow")
_STAND_IN = "shadow"
_MNT_DETACH = 2


def is_locked() -> bool:
    """Return whether an sshd of this user would find the user's password locked."""
    with contextlib.suppress(OSError, KeyError):
        locked = os.fsencode(f"{pwd.getpwuid(os.getuid()).pw_name}:!")
        return any(line.startswith(locked) for line in SHADOW.read_bytes().splitlines())
    return False


def hide_lock(directory: Path) -> None:
    """Show this process a shadow file in which no password is valid, and none is locked. Raises OSError."""
    # An empty file would not do, because nss-systemd then supplies a locked entry for root.
    with (directory / _STAND_IN).open("a") as file:  # Other tunnels have it mounted, so it cannot be replaced.
        if not file.tell():
            file.write(f"{pwd.getpwuid(os.getuid()).pw_name}:*:::::::\n")
    private_dirs.enter_namespace({str(SHADOW): str(directory / _STAND_IN)})


def restore_shadow(directory: Path) -> None:
    """Undo `hide_lock`, if it applies to this process. Raises OSError."""
    if (stand_in := directory / _STAND_IN).exists() and SHADOW.samefile(stand_in):
        try:
            call_libc("umount2", bytes(SHADOW), _MNT_DETACH)
        except OSError:
            if SHADOW.samefile(stand_in):  # Otherwise another session of this connection was faster.
                raise
