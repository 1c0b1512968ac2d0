"""The entry point through which another release checks or starts this one: `release_entry.py check|run FD`.

This is the only path that a running daemon assumes about the release to which it switches, so this file must never
move. See docs/internals/release-handover.md.
"""

import importlib
import os
import pkgutil
import sys

import msgspec

from flurm.nesting import runtime_module_name
from flurm.upgrade import handover

_NODE_MODULES = (
    "flurm.cli.flurmd",
    "flurm.cli.daemons.node",
    "flurm.node.zygote",
    runtime_module_name("actors.flurmd"),
)
_CONTROLLER_MODULES = (
    "flurm.cli.cluster.foreground", "flurm.cli.daemons.controller", "flurm.net.server.http_servers", "flurm.web.app",
    "flurm.accounting.history.database", runtime_module_name("actors"), runtime_module_name("supervisors"),
)  # fmt: skip


def check(program: str) -> handover.CheckResult:
    """Import the code and dependencies of a daemon, and return what this release supports."""
    from flurm.core.versions import NEWEST_VERSION, OLDEST_LIVE_VERSION
    from protocol import native

    for name in _NODE_MODULES if program in ("flurmd", "slurmd") else _CONTROLLER_MODULES:
        module = importlib.import_module(name)
        for child in pkgutil.walk_packages(getattr(module, "__path__", []), f"{module.__name__}."):
            importlib.import_module(child.name)
    is_missing = native.core is None and os.environ.get("FLURM_NATIVE") != "0"
    warnings = (f"C extension: {native.native_status()}",) if is_missing else ()
    return handover.CheckResult((OLDEST_LIVE_VERSION, NEWEST_VERSION), warnings)


def main() -> None:
    """Read the handover, then print the result of the check or run the daemon."""
    mode, received = sys.argv[1], handover.read(int(sys.argv[2]))
    program = received.command[0]
    if mode == "check":
        print(msgspec.json.encode(check(program)).decode())
        return
    handover.accept(received)
    sys.argv = [*received.command] if program == "flurmd" else ["flurm", *received.command]
    sys.exit(importlib.import_module("flurm.cli.flurmd" if program == "flurmd" else "flurm.cli.main").main())


if __name__ == "__main__":
    main()
