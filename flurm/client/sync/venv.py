"""The choice of a job's Python environment at submission (`protocol.venvs`).

If `uv run` works in a directory, a job with a snapshot from there gets the same packages, or is refused with advice.
`plan_venv` finds the project and checks it before anything is uploaded. `attach_venv` then makes sure that the snapshot
has what the nodes need. All functions raise CommandError.
"""

import json
import os
import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgspec

from flurm.client.errors import CommandError
from flurm.client.fault_tolerance import UV_EXTRA, has_image
from flurm.client.options import ParsedOptions
from flurm.client.sync import uv
from flurm.client.sync.ignore import FLURM_FILE
from flurm.client.sync.scan import Tree
from flurm.client.work_directory import contains_home
from flurm.util.uv_projects import PROJECT_NAME, find_nearest_project, list_local_sources, look_up, read_project
from protocol import venvs
from protocol.job_options import JobOptions
from protocol.job_variables import parse_environment
from protocol.messages.job_submit import JobDescription
from protocol.venvs import LOCK_NAME, Resolution

_OPTION_NAMES = ("requirements", "venv", "no_venv")
_SELECTING_OPTIONS = (UV_EXTRA, "all_extras", "group", "dev", "no_dev")
_SELECTING_VARIABLES = ("UV_NO_DEV", "UV_NO_GROUP", "UV_NO_DEFAULT_GROUPS", "UV_NO_EDITABLE", "UV_PYTHON")
_PINNED_LINE = re.compile(r"\s*(#.*|--(?!requirement|editable).*|-[if].*|[\w.\[\], -]+===?\s*[\w.+!-]+([\s;].*)?)?")


class VenvPlan(NamedTuple):
    """The directory of a job's snapshot, and the environment that nodes build from it."""

    root: Path
    file: Path | None = None
    """The lock or the requirements file."""
    needed: tuple[Path, ...] = ()
    """The other paths without which the job would not get its packages."""
    resolution: Resolution | None = None
    is_declined: bool = False

    @property
    def project(self) -> Path | None:
        """The directory of the lock."""
        return self.file.parent if self.file and self.file.name == LOCK_NAME else None


def last_option(given: ParsedOptions) -> tuple[str, str | None]:
    """Return the option that decides on a job's environment, or an empty name."""
    return next((option for option in reversed(given) if option[0] in _OPTION_NAMES), ("", None))


def plan_venv(
    job: JobDescription,
    requested: JobOptions,
    given: ParsedOptions,
    chdir: str | None,
    warn: Callable[[str], object],
    *,
    is_remote: bool,
) -> VenvPlan:
    """Choose the directory of a job's snapshot and its environment, and check that nodes can build it."""
    named = dict(given).get("sync")
    root, work_dir = _find_directories(named, chdir)
    option, value = last_option(given)
    arguments = requested.uv_arguments()
    if option == "no_venv":
        if arguments and dict(given).keys() & _SELECTING_OPTIONS:  # Those of a script give way.
            raise CommandError(f"{arguments[0]} cannot be combined with --no-venv")
        return VenvPlan(root, is_declined=True)
    if job.container or has_image(job):
        if conflicting := ("--requirements",) if option == "requirements" else arguments:
            text = "cannot be combined with a container, in which a job keeps the image's Python"
            raise CommandError(f"{conflicting[0]} {text}")
        return VenvPlan(root)
    if option == "requirements":
        if arguments:
            raise CommandError(f"{arguments[0]} selects packages of a {LOCK_NAME}, not of --requirements")
        return _plan_requirements(root, work_dir, value or "", warn)
    # On a cluster machine, the job inherits the variables of an active environment.
    has_own_packages = not is_remote and any(map(os.environ.get, ("VIRTUAL_ENV", "CONDA_PREFIX")))
    found = _Project.find(work_dir)
    if found and named is None and not contains_home(found.lock.parent) and found.lock.exists():
        root = found.lock.parent if root.is_relative_to(found.lock.parent) else root
    if found and found.lock.exists() and found.lock.is_relative_to(root):
        return _plan_lock(root, work_dir, found.lock, arguments, is_remote=is_remote)
    if found and (arguments or (found.has_packages() and not has_own_packages)):
        raise found.refuse(root)
    if arguments:
        advice = "Slurm's --extra is an option of `flurm sbatch`"
        raise CommandError(f"{arguments[0]} needs a uv project, but {work_dir} has no {PROJECT_NAME}; {advice}")
    return VenvPlan(root)


def attach_venv(job: JobDescription, tree: Tree, plan: VenvPlan) -> None:
    """Make a job with this snapshot ask for its environment."""
    if plan.file is None:
        if plan.is_declined:
            set_venv(job, "")
        return
    present = {".", *tree.sizes, *tree.links, *tree.directories}
    for path in (plan.file, *plan.needed):
        if (inner := os.path.relpath(path, tree.root)) not in present:
            raise CommandError(
                f"the job needs {path}, but its snapshot lacks it, because it is ignored or a link that leads outside; "
                f"add the line !/{_first_missing(inner, present)} to {tree.root / FLURM_FILE}, or use --no-venv"
            )
    set_venv(job, os.path.relpath(plan.file, tree.root))
    if plan.resolution is not None:
        job.spank_job_env.append(venvs.RESOLUTION_PREFIX + _encode(plan.resolution, job))


def set_venv(job: JobDescription, path: str) -> None:
    """Replace the path of the file that describes a job's environment, and forget what was resolved."""
    prefixes = venvs.SPANK_PREFIX, venvs.RESOLUTION_PREFIX
    others = (entry for entry in job.spank_job_env if entry and not entry.startswith(prefixes))
    job.spank_job_env = [*others, venvs.SPANK_PREFIX + path]


class _Project(NamedTuple):
    """The project that uv uses in a directory, and the path of its lock, which need not exist."""

    directory: Path
    lock: Path

    @classmethod
    def find(cls, work_dir: Path) -> _Project | None:
        if (chosen := os.environ.get("UV_PROJECT")) and Path(chosen).resolve() != find_nearest_project(work_dir):
            raise CommandError(f"UV_PROJECT names {chosen}; submit the job from there, unset it, or use --no-venv")
        directory = find_nearest_project(work_dir)
        if directory is None or look_up(read_project(directory), "tool", "uv", "managed") is False:
            return None
        return cls(directory, uv.find_lock_directory(directory) / LOCK_NAME)

    def has_packages(self) -> bool:
        """Return whether `uv run` would install any dependency."""
        table = read_project(self.directory)
        lists = ("project", "dependencies"), ("dependency-groups", "dev"), ("tool", "uv", "dev-dependencies")
        dynamic = look_up(table, "project", "dynamic")
        return any(look_up(table, *keys) for keys in lists) or (isinstance(dynamic, list) and "dependencies" in dynamic)

    def refuse(self, root: Path) -> CommandError:
        if self.lock.exists():
            problem = f"{self.lock} is outside the snapshot of {root}; use {_sync_option(self.lock.parent)}"
        else:
            problem = f"{self.directory / PROJECT_NAME} has no {LOCK_NAME}; run `uv lock`"
        return CommandError(f"{problem} to get the project's packages, or use --no-venv to run without them")


def _find_directories(named: str | None, chdir: str | None) -> tuple[Path, Path]:
    """Return the directory of --sync, and that in which the job starts."""
    if named is not None and not os.path.isdir(named := os.path.expanduser(named)):  # noqa: PTH111, PTH112
        raise CommandError(f"--sync: {named!r} is not a directory")
    root, work_dir = Path(os.path.realpath(named or ".")), Path(os.path.realpath(chdir or "."))
    if not chdir and not work_dir.is_relative_to(root):
        return root, root
    return root, next(path for path in (work_dir, *work_dir.parents) if os.path.isdir(path))  # noqa: PTH112


def _plan_lock(root: Path, work_dir: Path, lock: Path, arguments: tuple[str, ...], *, is_remote: bool) -> VenvPlan:
    uv.check_lock(lock, work_dir, arguments)
    try:
        sources = list_local_sources(lock)
    except OSError as error:
        raise CommandError(f"cannot read {lock}: {error.strerror}") from None
    for source in sources:
        # The machines of a cluster may share such a directory, as they may share wheels with a laptop.
        if is_remote and not source.is_relative and source.kind in ("editable", "directory"):
            raise CommandError(f"{lock} names {source.path} by its absolute path; make it relative, and run `uv lock`")
    paths = [source.path for source in sources if source.is_relative]
    if outside := [path for path in paths if not path.is_relative_to(root)]:
        option = _sync_option(Path(os.path.commonpath([root, *outside])))
        raise CommandError(f"{lock} needs {outside[0]}, which is outside the snapshot of {root}; use {option}")
    needed = [lock.parent / PROJECT_NAME, *paths, *([work_dir] if work_dir == Path.cwd() else [])]
    needed += [file for path in paths if (file := path / PROJECT_NAME).exists()]
    # The path of an interpreter means nothing on a node.
    variables = {name: value for name in _SELECTING_VARIABLES if (value := os.environ.get(name)) and "/" not in value}
    return VenvPlan(root, lock, tuple(needed), Resolution(variables))


def _plan_requirements(root: Path, work_dir: Path, text: str, warn: Callable[[str], object]) -> VenvPlan:
    file = Path(os.path.realpath(os.path.expanduser(text)))  # noqa: PTH111
    if not text or not file.is_file():
        raise CommandError(f"--requirements: {text!r} is not a file")
    if not file.is_relative_to(root):
        raise CommandError(f"--requirements: {text} is outside {root}, so the job's snapshot lacks it")
    if file.name == LOCK_NAME:
        return _plan_lock(root, file.parent, file, (), is_remote=False)
    try:
        return VenvPlan(root, file, resolution=uv.resolve_requirements(file, work_dir))
    except uv.UvError:
        # Only the nodes may reach the index, or be able to build a package.
        if not os.access(file, os.R_OK) or not _is_pinned(file):
            raise
    warn(f"--requirements: uv cannot resolve {text} here, so each node chooses the versions of packages that it omits")
    return VenvPlan(root, file)


def _is_pinned(file: Path) -> bool:
    return all(map(_PINNED_LINE.fullmatch, file.read_text("utf-8-sig", errors="replace").splitlines()))


def _encode(resolution: Resolution, job: JobDescription) -> str:
    # A step with --export=NONE may be the first on its node.
    if version := parse_environment(job.environment).get(venvs.VERSION_VARIABLE):
        resolution = msgspec.structs.replace(
            resolution, variables=resolution.variables | {venvs.VERSION_VARIABLE: version}
        )
    text = json.dumps(msgspec.to_builtins(resolution), separators=(",", ":"))
    if len(text) > venvs.MAX_RESOLUTION_CHARS:
        raise CommandError(f"--requirements: {len(resolution.pins):,} packages are too many; use a uv project")
    return text


def _first_missing(path: str, present: set[str]) -> str:
    """Return the outermost part of a path that a snapshot lacks."""
    return next(str(each) for each in (*reversed(Path(path).parents), path) if str(each) not in present)


def _sync_option(directory: Path) -> str:
    return shlex.quote(f"--sync={os.path.relpath(directory)}")
