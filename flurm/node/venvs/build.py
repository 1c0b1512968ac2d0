"""The program that builds a job's environment on a node. It runs as the job's user, with the job's stderr.

    python -m flurm.node.venvs.build < REQUEST

Each layer is built under its lock and stamped when it is complete, so one of many tasks builds it while the others
wait, and an interrupted build starts again. If the shared layer exists, the program prints nothing.
Array tasks first try `build_without_uv`, which saves the start of the program.
"""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from functools import cache, cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

from uv import find_uv_bin

from flurm.node.venvs.editables import install_once
from flurm.node.venvs.recipe import Recipe, load_recipe
from flurm.node.venvs.store import Store, lock, read_stamp, remove_layer, write_stamp
from flurm.portable.files import sync_file_system
from protocol.venvs import VERSION_VARIABLE

if TYPE_CHECKING:
    from flurm.slurm.launch.sections import CodeSection

PROGRESS_INTERVAL_S = 15.0
_HEARTBEAT_VARIABLE = "FLURM_HEARTBEAT_FILE"
_IGNORED_VARIABLES = (
    "VIRTUAL_ENV", "CONDA_PREFIX", "PYTHONHOME", "UV_FROZEN", "UV_LOCKED", "UV_NO_SYNC", "UV_PROJECT",
    "UV_PROJECT_ENVIRONMENT", "UV_SYSTEM_PYTHON", "UV_WORKING_DIR",
)  # fmt: skip
"""These would make uv use another project or environment, or conflict with its options."""
_VERSION_OVERRIDES = (
    "SETUPTOOLS_SCM_PRETEND_VERSION", "PDM_BUILD_SCM_VERSION", "UV_DYNAMIC_VERSIONING_BYPASS",
    "POETRY_DYNAMIC_VERSIONING_BYPASS",
)  # fmt: skip
"""How build backends take a version in place of git's. They apply to any package that is built meanwhile."""
_HEAD_BYTES = 1 << 16

_uv_path = cache(find_uv_bin)


class Builder:
    """Builds both layers for one job. Methods raise OSError, or CalledProcessError if uv fails."""

    def __init__(self, store: Store, recipe: Recipe, node: str, environment: dict[str, str]) -> None:
        """Prepare to run uv with the job's variables, which hold the user's index settings."""
        self._store, self._recipe, self._node = store, recipe, node
        self._environment = {name: value for name, value in environment.items() if name not in _IGNORED_VARIABLES}
        # FLURM's interpreter is the last choice before uv downloads one.
        self._environment["PATH"] = f"{environment.get('PATH', os.defpath)}:{sys.base_prefix}/bin"
        version = environment.get(VERSION_VARIABLE)
        self._versions = dict.fromkeys(_VERSION_OVERRIDES, version) if version else {}

    @cached_property
    def _shared(self) -> Path:
        return self._store.root / self._recipe.key(self._environment)

    def is_prepared(self, digest: str) -> bool:
        """Return whether an earlier job has left everything that the first run of this one needs."""
        if not self._store.exists() or read_stamp(self._shared) is None:
            return False
        return not self._recipe.own_command(self._shared) or self._template(digest).exists()

    def build(self, digest: str, run: int) -> None:
        """Complete the job's layer for this run, unless another task has done so."""
        self._store.create()
        with lock(own := self._store.own):
            if read_stamp(own) != str(run):
                shared = self._provide_shared()
                remove_layer(own)
                _create_layer_over(shared, own)
                if not shutil.which("uv", path=f"{own}/bin:{self._environment['PATH']}"):
                    (own / "bin/uv").symlink_to(_uv_path())
                if arguments := self._recipe.own_command(shared):
                    self._add_own_packages(arguments, digest, run)
                write_stamp(own, str(run))

    def _provide_shared(self) -> Path:
        with lock(shared := self._shared):
            self._store.add_job(shared)
            if read_stamp(shared) is None:
                _say(f"building the Python environment of {self._recipe.file.name} on {self._node}")
                remove_layer(shared)
                variables = self._versions if self._recipe.builds_local_packages else {}
                self._recipe.fill_shared(shared, partial(self._run_uv, shared, variables))
                sync_file_system(shared)  # The stamp must not outlive the files.
                write_stamp(shared, "")
        return shared

    def _add_own_packages(self, arguments: list[str], digest: str, run: int) -> None:
        install = partial(self._install_own_packages, arguments)
        if run:  # An earlier run may have changed the snapshot's files.
            install()
        else:
            install_once(self._template(digest), self._recipe.job_dir, self._store.own, install)

    def _template(self, digest: str) -> Path:
        version = quote(self._environment.get(VERSION_VARIABLE, ""), safe="")
        return self._shared / f"editables-{digest}-{version}"

    def _install_own_packages(self, arguments: list[str]) -> None:
        own = self._store.own
        run = partial(self._run_uv, own, self._versions | {"VIRTUAL_ENV": str(own)}, *arguments)
        try:  # Only the first job has to ask the index for the build backend.
            run("--offline", is_silent=True)
        except subprocess.CalledProcessError:
            run()

    def _run_uv(self, layer: Path, variables: dict[str, str], *arguments: str, is_silent: bool = False) -> None:
        subprocess.run(
            [_uv_path(), *arguments],
            env=variables | self._environment | {"UV_PROJECT_ENVIRONMENT": str(layer)}, cwd=self._recipe.work_dir,
            stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL if is_silent else None, check=True,
        )  # fmt: skip


def _create_layer_over(shared: Path, own: Path) -> None:
    """Create a virtual environment with the interpreter, packages and commands of the shared layer.

    Its commands are copies that name its own interpreter, so that `torchrun`, for example, finds the job's packages.
    """
    (packages,) = shared.glob("lib/*/site-packages")
    (own_packages := own / packages.relative_to(shared)).mkdir(parents=True)
    # .pth files are read in order, and the job's own packages must come first.
    (own_packages / "~shared.pth").write_text(f"import site; site.addsitedir({str(packages)!a})\n")
    shutil.copyfile(shared / "pyvenv.cfg", own / "pyvenv.cfg")
    for name in ("etc", "include", "share"):  # Jupyter, for example, looks for its files below sys.prefix.
        if (shared / name).exists():
            (own / name).symlink_to(shared / name)
    (own / "bin").mkdir()
    for command in (shared / "bin").iterdir():
        copy = own / "bin" / command.name
        if command.is_symlink():
            copy.symlink_to(command.readlink())
        elif (text := _read_script(command)) and bytes(shared) in text:
            copy.write_bytes(text.replace(bytes(shared), bytes(own)))
            shutil.copymode(command, copy)
        else:
            copy.symlink_to(command)


def _read_script(path: Path) -> bytes:
    """Return the text of a script, or nothing for any other file."""
    if not path.is_file():
        return b""
    with path.open("rb") as file:
        head = file.read(_HEAD_BYTES)
        return b"" if b"\0" in head else head + file.read()


def _show_progress(node: str, heartbeat_file: str | None) -> None:
    """Keep a long download, or the wait for another job's, from looking like a stall."""
    started_s = time.monotonic()
    while True:
        time.sleep(PROGRESS_INTERVAL_S)
        _say(f"the Python environment is being built on {node} ({time.monotonic() - started_s:.0f} s)")
        if heartbeat_file:
            with contextlib.suppress(OSError):
                Path(heartbeat_file).touch()


def _say(text: str) -> None:
    print(f"flurm: {text}", file=sys.stderr, flush=True)


def _open_job(code: CodeSection) -> tuple[Store, Recipe]:
    job_dir = Path(code["directory"])
    return Store(job_dir), load_recipe(job_dir, code["venv"], Path(code["work_dir"]))


class _BuilderWithoutUv(Builder):
    def _run_uv(self, layer: Path, variables: dict[str, str], *arguments: str, is_silent: bool = False) -> None:
        raise FileNotFoundError(f"{layer} needs uv")


def build_without_uv(code: CodeSection, node: str, environment: dict[str, str]) -> bool:
    """Build the environment of a first run if earlier jobs have done uv's part, and return whether it is complete."""
    with contextlib.suppress(OSError):  # The program then tries again, and reports the error.
        if (builder := _BuilderWithoutUv(*_open_job(code), node, environment)).is_prepared(code["digest"]):
            builder.build(code["digest"], 0)
            return True
    return False


def main() -> int:
    """Build the environment that the request on stdin describes. A failure is described on stderr."""
    request = json.load(sys.stdin)
    code, node, environment = request["code"], request["node"], request["environment"]
    threading.Thread(target=_show_progress, args=(node, environment.get(_HEARTBEAT_VARIABLE)), daemon=True).start()
    try:
        Builder(*_open_job(code), node, environment).build(code["digest"], request["run"])
    except subprocess.CalledProcessError as error:
        _say(f"{Path(error.cmd[0]).name} {error.cmd[1]} ended with status {error.returncode}")
    except OSError as error:
        _say(str(error))
    else:
        return 0
    return 1


if __name__ == "__main__":
    os._exit(main())
