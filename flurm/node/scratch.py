"""A folder that lasts as long as a step, for bundles of containers, the files of PMIx and the cookie of a display. It
is the user's, and only his processes touch it. Standard library only."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path
from typing import Any

__all__ = ["authority_of", "make", "new_name", "sweep", "variables_for_display"]


def new_name() -> str:
    """A path that nobody can guess."""
    return f"/tmp/flurm-step-{os.urandom(12).hex()}"  # noqa: S108 the user's


def make(plan: dict[str, Any]) -> None:
    """Makes it, unless another process of the step has. Raises OSError."""
    folder = Path(plan["scratch"])
    folder.mkdir(0o700, exist_ok=True)
    if folder.lstat().st_uid != os.getuid():
        raise OSError(errno.EPERM, f"scratch directory {folder} is owned by another user")


def authority_of(plan: dict[str, Any], task_id: int) -> Path:
    """Where a task's Xauthority is."""
    return Path(plan["scratch"], f"Xauthority.{task_id}")


def variables_for_display(plan: dict[str, Any], task_id: int) -> dict[str, str]:
    """Writes a task's Xauthority: one entry, for the display's number on any host. Raises OSError, ValueError."""
    make(plan)
    number, path = plan["display"]["number"], authority_of(plan, task_id)
    fields = (b"", b"%d" % number, b"MIT-MAGIC-COOKIE-1", bytes.fromhex(plan["display"]["cookie"]))
    path.write_bytes(b"\xff\xff" + b"".join(len(each).to_bytes(2, "big") + each for each in fields))
    return {"DISPLAY": f"localhost:{number}.0", "XAUTHORITY": str(path)}


def sweep(plan: dict[str, Any]) -> None:
    """Remove the step's scratch directory."""
    shutil.rmtree(plan["scratch"], ignore_errors=True)
