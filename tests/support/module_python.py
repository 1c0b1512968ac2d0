"""A Python that, like one from `module load`, starts only with the right LD_LIBRARY_PATH."""

import sys
from pathlib import Path

import pytest


def require_library_path(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace `sys.executable` with a wrapper that needs the absolute entry of the path and refuses relative ones."""
    python = directory / "python"
    python.write_text(f'#!/bin/sh\n[ "$LD_LIBRARY_PATH" = "{directory}" ] && exec "{sys.executable}" "$@"\n')
    python.chmod(0o755)
    monkeypatch.setenv("LD_LIBRARY_PATH", f"{directory}:lib:")
    monkeypatch.setattr(sys, "executable", str(python))
