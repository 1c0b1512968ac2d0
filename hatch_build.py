"""Gives a wheel the installed shape of the code (`flurm/nesting.py`). An editable install is the tree as it stands."""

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
        if version == "editable":
            return
        root, place = Path(self.root), Path(self._place.name)
        runpy.run_path(str(root / "flurm" / "nesting.py"))["copy"](root, place, nested=True)
        shutil.copyfile(root / "flurm" / "nesting_aliases.py", place / "_flurm_aliases.py")
        (place / "_flurm_aliases.pth").write_text("import _flurm_aliases; _flurm_aliases.install()\n")
        build_data["force_include"] |= {str(each): each.name for each in sorted(place.iterdir())}

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._place.cleanup()
