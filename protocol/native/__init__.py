"""The optional C extension for message encoding, MUNGE credentials and body hashes.

`core` is the extension module, or None if it is unavailable. Every caller has a Python fallback, which also runs when
the extension declines invalid or unusual input. All errors therefore come from the Python code. Start reading at
`_core.pyi`.

The last line of this file holds the digest of the matching C sources, which `make native` updates. A build from other
sources is ignored. After a hot upgrade to a release with different C code, a controller uses the Python implementation
until it restarts. See docs/decisions/017-optional-c-extension.md.

The import rules of `protocol` apply here too.
"""

import os
import sys
from typing import Any

__all__ = ["core", "load_libcrypto", "native_status"]


def native_status() -> str:
    """Return a line for `flurm status` that says whether the C extension is in use, and if not, why."""
    if core is not None and not load_libcrypto():
        return "in use, but credentials are processed in Python because libcrypto was not found"
    return _status


def load_libcrypto() -> bool:
    """Let the C extension process MUNGE credentials, and return whether it can. Clients of munged do not need this."""
    return core is not None and any(core.use_libcrypto(os.fsencode(library)) for library in _libcrypto_candidates())


def _load(sources: str) -> tuple[Any, str]:
    """Import the C extension if it matches the digest `sources`. Return (module or None, status text)."""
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
    return _core, "in use"


def _libcrypto_candidates() -> list[str]:
    """Return the libraries that may provide libcrypto: Python's `_hashlib`, then the system's."""
    try:
        import _hashlib

        paths = [_hashlib.__file__]
    except ImportError, AttributeError:
        paths = []
    # Use bare library names only on Linux, because macOS would search the working directory.
    return paths + (["libcrypto.so.3", "libcrypto.so.1.1"] if sys.platform == "linux" else [])


core, _status = _load(sources="c17cbf75f03816f8")
