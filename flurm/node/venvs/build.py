"""The program that builds a job's environment on a node. It runs as the job's user, with the job's stderr.

    python -m flurm.node.venvs.build < REQUEST

Each layer is built under its lock and stamped when it is complete, so one of many tasks builds it while the others
wait, and an interrupted build starts again. If the shared layer exists, the program prints nothing.
A task first tries `build_without_uv`, which saves the start of the program.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import threading
import time
from functools import cache, cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from uv import find_uv_bin

from flurm.node.venvs.editables import Templates, has_dynamic_metadata, install_once, locate_templates
from flurm.node.venvs.layers import create_layer_over
from flurm.node.venvs.recipe import load_recipe
from flurm.node.venvs.store import Store, lock, read_stamp, remove_layer, write_stamp
from flurm.node.venvs.wrapper import WrappedJob, digest_files, install_wrapper
from flurm.portable.files import sync_file_system
from protocol.venvs import LINK_NAME, SELECTION_GUARD, UNREACHABLE_TEXT, VERSION_VARIABLE, resolved_variables

if TYPE_CHECKING:
    from flurm.slurm.launch.sections import CodeSection

PROGRESS_INTERVAL_S = 15.0
_HEARTBEAT_VARIABLE = "FLURM_HEARTBEAT_FILE"
_IGNORED_VARIABLES = (
    "VIRTUAL_ENV", "CONDA_PREFIX", "PYTHONHOME", "UV_FROZEN", "UV_LOCKED", "UV_PROJECT",
    "UV_PROJECT_ENVIRONMENT", "UV_SYSTEM_PYTHON", "UV_WORKING_DIR", *SELECTION_GUARD,
)  # fmt: skip
"""These would make uv use another project or environment, or conflict with its options."""
_VERSION_OVERRIDES = (
    "SETUPTOOLS_SCM_PRETEND_VERSION", "PDM_BUILD_SCM_VERSION", "UV_DYNAMIC_VERSIONING_BYPASS",
    "POETRY_DYNAMIC_VERSIONING_BYPASS",
)  # fmt: skip
"""How build backends take a version in place of git's. They apply to any package that is built meanwhile."""
_FAILED_DOWNLOAD = re.compile(r"(?m)^\s*(?:error|cause): .*?(\w[\w+]*://[^\s`'\")]+|(?<=`)/[^`]+\.(?:whl|gz|zip)(?=`))")
"""A line of uv's error with the address or the path of a package."""
_MAX_ERROR_BYTES = 1 << 16

_uv_path = cache(find_uv_bin)


class Builder:
    """Builds both layers for one job. Methods raise OSError, or CalledProcessError if uv fails."""

    def __init__(self, code: CodeSection, node: str, environment: dict[str, str]) -> None:
        """Prepare to run uv with the job's variables, which hold the user's index settings."""
        self._store, self._recipe = Store(Path(code["directory"])), load_recipe(code)
        self._node, self._digest = node, code["digest"]
        environment = resolved_variables(code.get("venv_resolution")) | environment
        self._environment = {name: value for name, value in environment.items() if name not in _IGNORED_VARIABLES}
        # FLURM's interpreter is the last choice before uv downloads one.
        self._environment["PATH"] = f"{environment.get('PATH', os.defpath)}:{sys.base_prefix}/bin"
        self._version = environment.get(VERSION_VARIABLE, "")
        self._versions = dict.fromkeys(_VERSION_OVERRIDES, self._version) if self._version else {}

    @cached_property
    def _shared(self) -> Path:
        return self._store.root / self._recipe.key(self._environment)

    @cached_property
    def _templates(self) -> Templates:
        packages = self._recipe.local_packages(self._shared)
        return locate_templates(self._shared, self._recipe.job_dir, packages, self._digest, self._version)

    def is_prepared(self) -> bool:
        """Return whether an earlier job has left everything that the first run of this one needs."""
        if not self._store.exists() or read_stamp(self._shared) is None:
            return False
        return not self._recipe.own_command(self._shared) or self._templates.exist()

    def build(self, run: int) -> None:
        """Complete the job's layer for this run, unless another task has done so."""
        self._store.create()
        with lock(own := self._store.own):
            if not self._store.is_built(run):
                shared = self._provide_shared()
                self._store.remove_own_layer()
                create_layer_over(shared, own)
                if arguments := self._recipe.own_command(shared):
                    self._add_own_packages(arguments, run)
                install_wrapper(self._describe_for_wrapper())
                _create_link(self._recipe.workspace / LINK_NAME, own)
                write_stamp(own, str(run))

    def _provide_shared(self) -> Path:
        with lock(shared := self._shared):
            self._store.add_job(shared)
            if read_stamp(shared) is None:
                source = " ".join([self._recipe.file.name, *self._recipe.arguments])
                _say(f"building the Python environment of {source} on {self._node}")
                remove_layer(shared)
                variables = self._versions if self._recipe.builds_local_packages else {}
                self._recipe.fill_shared(shared, partial(self._run_uv, shared, variables))
                sync_file_system(shared)  # The stamp must not outlive the files.
                write_stamp(shared, "")
        return shared

    def _add_own_packages(self, arguments: list[str], run: int) -> None:
        install = partial(self._install_own_packages, arguments)
        if run:  # An earlier run may have changed the snapshot's files.
            install()
        else:
            install_once(self._templates, self._recipe.job_dir, self._store.own, install)

    def _install_own_packages(self, arguments: list[str]) -> None:
        own = self._store.own
        run = partial(self._run_uv, own, self._versions | {"VIRTUAL_ENV": str(own)}, *arguments)
        try:  # Only the first job has to ask the index for the build backend.
            run("--offline", is_silent=True)
        except subprocess.CalledProcessError:
            run()

    def _describe_for_wrapper(self) -> WrappedJob:
        recipe = self._recipe
        checked_files = [*map(str, recipe.checked_files())]
        needs_version = any(map(has_dynamic_metadata, filter(Path.is_dir, recipe.local_packages(self._shared))))
        return WrappedJob(
            directory=str(recipe.job_dir),
            shared=str(self._shared),
            workspace=str(recipe.workspace),
            member=str(recipe.member),
            arguments=recipe.arguments,
            checked_files=checked_files,
            checked_digest=digest_files(checked_files),
            python_request=self._environment.get("UV_PYTHON"),
            build_variables=self._versions if needs_version else {},
            bundled_uv=_uv_path(),
        )

    def _run_uv(self, layer: Path, variables: dict[str, str], *arguments: str, is_silent: bool = False) -> None:
        with subprocess.Popen(
            [_uv_path(), *arguments],
            env=variables | self._environment | {"UV_PROJECT_ENVIRONMENT": str(layer)}, cwd=self._recipe.work_dir,
            stdin=subprocess.DEVNULL, stderr=subprocess.PIPE,
        ) as process:  # fmt: skip
            assert process.stderr is not None
            tail = b""
            while chunk := os.read(process.stderr.fileno(), _MAX_ERROR_BYTES):
                tail = (tail + chunk)[-_MAX_ERROR_BYTES:]
                if not is_silent:
                    sys.stderr.buffer.write(chunk)
                    sys.stderr.flush()
        if process.returncode:
            raise subprocess.CalledProcessError(process.returncode, process.args, stderr=tail.decode(errors="replace"))


def _create_link(link: Path, own: Path) -> None:
    """Make `.venv` lead to a job's layer, unless the job has put something else there or may not write there."""
    with contextlib.suppress(OSError):
        if link.is_symlink():
            link.unlink()
        else:
            link.rmdir()  # A snapshot of release 0.4.0 has the directory without its files.
    with contextlib.suppress(FileExistsError, PermissionError):
        link.symlink_to(own)


def _describe_failure(error: subprocess.CalledProcessError, node: str) -> str:
    addresses = _FAILED_DOWNLOAD.findall(error.stderr) if re.search("Failed to (download|fetch)", error.stderr) else []
    if addresses and "build backend" not in error.stderr:
        return (
            f"{node} {UNREACHABLE_TEXT} {addresses[-1]}; make it reachable from there, pass its credentials with "
            "--env, or lock against an index that the nodes can use"
        )
    return f"uv {error.cmd[1]} ended with status {error.returncode}"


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


class _BuilderWithoutUv(Builder):
    def _run_uv(self, layer: Path, variables: dict[str, str], *arguments: str, is_silent: bool = False) -> None:
        raise FileNotFoundError(f"{layer} needs uv")


def build_without_uv(code: CodeSection, node: str, environment: dict[str, str]) -> bool:
    """Build the environment of a first run if earlier jobs have done uv's part, and return whether it is complete."""
    with contextlib.suppress(OSError):  # The program then tries again, and reports the error.
        if (builder := _BuilderWithoutUv(code, node, environment)).is_prepared():
            builder.build(0)
            return True
    return False


def main() -> int:
    """Build the environment that the request on stdin describes. A failure is described on stderr."""
    request = json.load(sys.stdin)
    code, node, environment = request["code"], request["node"], request["environment"]
    threading.Thread(target=_show_progress, args=(node, environment.get(_HEARTBEAT_VARIABLE)), daemon=True).start()
    try:
        Builder(code, node, environment).build(request["run"])
    except subprocess.CalledProcessError as error:
        _say(_describe_failure(error, node))
    except OSError as error:
        _say(str(error))
    else:
        return 0
    return 1


if __name__ == "__main__":
    os._exit(main())
