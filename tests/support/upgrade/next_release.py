"""Future releases, made by editing a copy of the current source."""

import re
from pathlib import Path

from flurm.core.versions import NEWEST_VERSION
from flurm.otp.release import PACKAGES, build_release
from tests.support.faults.hot_upgrade_helpers import copy_source

CHANGED_RECORD = {
    "flurm/console/fleet.py": (('    error: str = ""\n', '    error: str = ""\n    added: int = 7\n'),),
    "flurm/net/server/listener.py": (("    frames: int = 0\n", "    frames: int = 0\n    added: int = 7\n"),),
}
"""Changes to a message between controllers, and to a record of which every daemon has an instance."""
NEXT_MACHINE_VERSION = {
    "flurm/core/versions.py": (
        ("NEWEST_VERSION = ", f"VERSIONS[{NEWEST_VERSION + 1}] = MachineVersion()\nNEWEST_VERSION = "),
    )
}
MOVED_MODULES = ("flurm.app.application", "flurm.node.zygote", "flurm.upgrade.launcher")
"""Modules that start the daemons, their job steps and the next release."""


def make_release(directory: Path, version: str, *edits, moved: tuple[str, ...] = ()) -> Path:
    """Build a release with `edits` applied and the modules in `moved` renamed."""
    copy_source(directory, *edits)
    for module in moved:
        rename_module(directory, module)
    build_release(directory, "flurm", version, PACKAGES)
    return directory


def rename_module(tree: Path, module: str) -> None:
    """Give a module a new name, and update the imports of it."""
    package, _, name = module.rpartition(".")
    path = tree.joinpath(*module.split(".")).with_suffix(".py")
    path.rename(path.with_stem(f"{name}_renamed"))
    for source in tree.rglob("*.py"):
        if name in (text := source.read_text()):
            renamed = re.sub(rf"\b{re.escape(module)}\b", f"{module}_renamed", text)
            imported = rf"(?m)^( *from {re.escape(package)} import (?:.*, )?){name}(?=,|$)"
            if (renamed := re.sub(imported, rf"\1{name}_renamed as {name}", renamed)) != text:
                source.write_text(renamed)
