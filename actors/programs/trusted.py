"""Whether a site's script may be run."""

import stat
from pathlib import Path


def check_writers(path: Path) -> None:
    """Raises PermissionError where any user may write the script: whoever does has the rights of the controller."""
    if path.stat().st_mode & stat.S_IWOTH:
        raise PermissionError(f"script {path} is world-writable; run `chmod o-w` on it")
    directory = path.parent.stat().st_mode
    if directory & stat.S_IWOTH and not directory & stat.S_ISVTX:
        raise PermissionError(f"script {path} is in a world-writable directory; run chmod o-w {path.parent}")
