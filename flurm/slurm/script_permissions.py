"""The file permission check for site scripts, which run with the controller's privileges."""

import stat
from pathlib import Path


def check_script_permissions(path: Path) -> None:
    """Raise PermissionError if any user could modify or replace the script."""
    if path.stat().st_mode & stat.S_IWOTH:
        raise PermissionError(f"script {path} is world-writable; run `chmod o-w` on it")
    directory_mode = path.parent.stat().st_mode
    if directory_mode & stat.S_IWOTH and not directory_mode & stat.S_ISVTX:
        raise PermissionError(f"script {path} is in a world-writable directory; run chmod o-w {path.parent}")
