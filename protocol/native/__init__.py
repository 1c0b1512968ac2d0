"""The native core: C that reads and writes messages, opens and seals MUNGE credentials, and hashes bodies.

It is optional. `core` is the extension or None, and whoever uses it has Python for the same work: that runs where there
is no core and wherever the core declines, which it does with all that is wrong or unusual. So errors have one source.

The last line names the C sources that this Python is written for, by their digest; `make native` keeps it true. A build
of other sources is not used. A release with other C thereby has another last line, and a controller that takes it while
it runs goes on in Python until its next start. See docs/decisions/017-optional-c-extension.md.
"""

from __future__ import annotations

import os
import sys
from typing import Any

__all__ = ["core", "state"]


def state() -> str:
    """Whether the core is in use, and why not, for `flurm status`."""
    return _state


def _load(sources: str) -> tuple[Any, str]:
    if os.environ.get("FLURM_NATIVE") == "0":
        return None, "off (FLURM_NATIVE=0): using the pure Python implementation"
    try:
        from protocol.native import _core
    except ImportError as error:
        if error.name == __name__:
            return (
                None,
                "not built (no C compiler or Python headers at install time): using the pure Python implementation",
            )
        return None, f"cannot be loaded ({error}): using the pure Python implementation"
    if sources != _core.SOURCES:
        return (
            None,
            "built for another release (reinstall or rebuild it, then restart): using the pure Python implementation",
        )
    if not any(_core.use_libcrypto(os.fsencode(library)) for library in _libraries()):
        return _core, "in use, but credentials are processed in Python because libcrypto was not found"
    return _core, "in use"


def _libraries() -> list[str]:
    """Where libcrypto may be: behind Python's own hashlib, or with the system. A Mac would look for a bare name in the
    working directory."""
    try:
        import _hashlib

        found = [_hashlib.__file__]
    except (ImportError, AttributeError):
        found = []
    return found + (["libcrypto.so.3", "libcrypto.so.1.1"] if sys.platform == "linux" else [])


core, _state = _load(sources="7b8b9716869717d4")
