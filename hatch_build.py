"""Hatch build hook that lays out the wheel and compiles FLURM's optional native code.

A wheel gets the nested package layout from `flurm/nesting.py`, plus the native core, the starter, the launcher and
SPANK support if they can be built. An editable install uses the source tree unchanged and builds them in place. If the
environment variable FLURM_REQUIRE_NATIVE is set, a component that cannot be compiled fails the build.
"""

import os
import runpy
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class FlurmBuildHook(BuildHookInterface):
    """The build hook that stages the wheel's files and compiles the native components."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Stage and compile the wheel's contents, or only compile in place for an editable install."""
        self._staging = tempfile.TemporaryDirectory()
        root, staging = Path(self.root), Path(self._staging.name)
        if version == "editable":
            self._build_native(root / "protocol" / "native", root / "flurm")
            return
        runpy.run_path(str(root / "flurm" / "nesting.py"))["copy"](root, staging, nested=True)
        package = staging / "flurm"
        for pattern in ("protocol/native/*.so", "node/_starter", "client/_launcher", "slurm/spank/*.so"):
            for stale_binary in package.glob(pattern):
                stale_binary.unlink()
        if self._build_native(package / "protocol" / "native", package):
            build_data |= {"pure_python": False, "infer_tag": True}
        build_data["force_include"] |= {str(path): path.name for path in sorted(staging.iterdir())}

    def _build_native(self, native: Path, package: Path) -> bool:
        """Build each native component, warn about failures, and return whether any was built."""
        builder, built = runpy.run_path(str(native / "build.py")), []
        node = package / "node"
        for function_name, directory, consequence in (
            ("build", native, "cannot build the native core; FLURM will use the Python implementation"),
            ("build_starter", node, "cannot build the starter; FLURM will use the Python implementation"),
            ("build_launcher", package / "client", "cannot build the launcher; each command will start Python"),
            ("build_spank", package / "slurm/spank", "cannot build SPANK support, so no SPANK plugins can be loaded"),
        ):
            try:
                built.append(builder[function_name](directory))
            except builder["BuildError"] as error:
                if os.environ.get("FLURM_REQUIRE_NATIVE"):
                    self.app.abort(f"cannot build FLURM's native code: {error}")
                self.app.display_warning(f"{consequence}: {error}")
        return any(built)

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove the staging directory."""
        self._staging.cleanup()
