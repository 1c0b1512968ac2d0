"""A step's temporary directory for container bundles, PMIx files and X11 cookies.

It belongs to the user, and only the user's processes access it.
"""

import errno
import os
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import DisplaySection, StepPlan


def new_path() -> str:
    """Return an unguessable path for a step's scratch directory."""
    return f"/tmp/flurm-step-{os.urandom(12).hex()}"  # noqa: S108  # Accessed only as the user.


def path_of(plan: StepPlan) -> str:
    """Return the scratch directory of a step that has one."""
    assert plan["scratch"] is not None
    return plan["scratch"]


def create(plan: StepPlan) -> None:
    """Create the step's scratch directory if needed and verify its owner. Raises OSError."""
    directory = Path(path_of(plan))
    directory.mkdir(0o700, exist_ok=True)
    if directory.lstat().st_uid != os.getuid():
        raise OSError(errno.EPERM, f"scratch directory {directory} is owned by another user")


def xauthority_path(plan: StepPlan, task_id: int) -> Path:
    """Return the path of a task's Xauthority file."""
    return Path(path_of(plan), f"Xauthority.{task_id}")


def write_xauthority(plan: StepPlan, display: DisplaySection, task_id: int) -> dict[str, str]:
    """Write a task's Xauthority file and return its DISPLAY and XAUTHORITY variables.

    The file has one entry, for the display number on any host. Raises OSError or ValueError.
    """
    create(plan)
    number, path = display["number"], xauthority_path(plan, task_id)
    fields = (b"", b"%d" % number, b"MIT-MAGIC-COOKIE-1", bytes.fromhex(display["cookie"]))
    path.write_bytes(b"\xff\xff" + b"".join(len(field).to_bytes(2, "big") + field for field in fields))
    return {"DISPLAY": f"localhost:{number}.0", "XAUTHORITY": str(path)}


def remove(plan: StepPlan) -> None:
    """Remove the step's scratch directory."""
    shutil.rmtree(path_of(plan), ignore_errors=True)
