"""Gives a wheel the installed shape of the code (`flurm/nesting.py`) and, where it can be built, the native core.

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
            self._build_core(root / "protocol" / "native")
            return
        runpy.run_path(str(root / "flurm" / "nesting.py"))["copy"](root, place, nested=True)
        native = place / "flurm" / "protocol" / "native"
        for of_the_tree in native.glob("*.so"):
            of_the_tree.unlink()
        if self._build_core(native):
            build_data |= {"pure_python": False, "infer_tag": True}
        shutil.copyfile(root / "flurm" / "nesting_aliases.py", place / "_flurm_aliases.py")
        (place / "_flurm_aliases.pth").write_text("import _flurm_aliases; _flurm_aliases.install()\n")
        build_data["force_include"] |= {str(each): each.name for each in sorted(place.iterdir())}

    def _build_core(self, directory: Path) -> bool:
        builder = runpy.run_path(str(directory / "build.py"))
        try:
            builder["build"](directory)
        except builder["BuildError"] as error:
            self.app.display_warning(f"no native core, FLURM will run in Python: {error}")
            return False
        return True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._place.cleanup()
