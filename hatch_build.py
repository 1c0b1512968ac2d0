"""Gives a wheel the installed shape of the code (`flurm/nesting.py`) and, where it can be built, the native core
and the starter.

An editable install is the tree as it stands, and has its core built in place.
"""

from __future__ import annotations

import runpy
import shutil
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Nesting(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._place = tempfile.TemporaryDirectory()
        root, place = Path(self.root), Path(self._place.name)
        if version == "editable":
            self._build(root / "protocol" / "native", root / "flurm" / "node")
            return
        runpy.run_path(str(root / "flurm" / "nesting.py"))["copy"](root, place, nested=True)
        native, node = place / "flurm" / "protocol" / "native", place / "flurm" / "node"
        for of_the_tree in (*native.glob("*.so"), *node.glob("_starter"), *node.glob("spank/*.so")):
            of_the_tree.unlink()
        if self._build(native, node):
            build_data |= {"pure_python": False, "infer_tag": True}
        shutil.copyfile(root / "flurm" / "nesting_aliases.py", place / "_flurm_aliases.py")
        (place / "_flurm_aliases.pth").write_text("import _flurm_aliases; _flurm_aliases.install()\n")
        build_data["force_include"] |= {str(each): each.name for each in sorted(place.iterdir())}

    def _build(self, native: Path, node: Path) -> bool:
        """Whether anything was built."""
        builder, built = runpy.run_path(str(native / "build.py")), []
        for what, make, directory in (("native core", "build", native), ("starter", "build_starter", node)):
            try:
                built.append(builder[make](directory))
            except builder["BuildError"] as error:
                self.app.display_warning(f"no {what}, its work will be done in Python: {error}")
        try:
            built.append(builder["build_spank"](node / "spank"))
        except builder["BuildError"] as error:
            self.app.display_warning(f"no SPANK plugins can be loaded: {error}")
        return any(built)

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._place.cleanup()
