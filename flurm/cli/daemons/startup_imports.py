"""Shortens the imports of a daemon, which take most of its startup time."""

import contextlib
import gc
import importlib
import sys
from collections.abc import Iterator


@contextlib.contextmanager
def importing_daemon_code() -> Iterator[None]:
    """Run a block of imports without garbage collection, and exclude the imported code from later collections.

    Call this before starting threads.
    """
    gc.disable()
    try:
        _import_structlog_without_rich()
        yield
    finally:
        gc.freeze()
        gc.enable()


def _import_structlog_without_rich() -> None:
    """Import structlog as if Rich were not installed. It would load Rich and Pygments only to colour tracebacks."""
    if "rich" not in sys.modules:
        sys.modules["rich"] = None  # type: ignore[assignment]  # None makes the import raise ImportError.
        try:
            importlib.import_module("structlog")
        finally:
            del sys.modules["rich"]
