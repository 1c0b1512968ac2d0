"""The directories of jobs with a code snapshot (`--sync`): filling, recording, copying and removing them.

Only the job's user touches a directory. The spool has a record of each one, by which flurmd finds it for `flurm cp`,
`flurm clean` and `job_directory_days`.
"""

import contextlib
import errno
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from flurm.node import output_records, spool
from flurm.node.copies import durability
from flurm.node.venvs.store import Store
from flurm.portable.files import list_mount_points, sync_file_system
from flurm.trees.removing import remove_path
from flurm.unpacking import cache_files, earlier_files, submission_files, verdict_records, watch_records
from flurm.util.disk_space import free_bytes
from flurm.util.interpreter import package_environment
from protocol.job_directory import INPUTS_VARIABLE, MARKER_NAME, NO_ROOM_STATUS, is_array_task, marker_text

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


RECORDS_DIR = "directories"
_UNPACK_MODULE = "flurm.jobdir"


class Unpacked(NamedTuple):
    """Why a job's directory could not be filled, and what its user should know about where its files came from."""

    error: str = ""
    notice: str = ""
    full_disk: dict[str, Any] | None = None
    """The fields of a `DiskShortage`, if that is the error."""


def may_use_cache(plan: StepPlan) -> bool:
    """Return whether a step is the script of an array task that needs nothing but its snapshot."""
    run = plan.get("run", {})
    is_first_script = "tasks" not in plan and "code" in run and not run["number"]
    return is_first_script and not run.get("inputs") and is_array_task(run["code"]["directory"])


def unpack_code(plan: StepPlan) -> Unpacked:
    """Fill the directory of a step's job if it has a snapshot, as the user."""
    if (code := plan.get("run", {}).get("code")) is None:
        return Unpacked()
    digest, directory, run = code["digest"], code["directory"], plan["run"]["number"]
    inputs, input_dir = plan["run"].get("inputs", []), plan["run"].get("input_dir", "")
    # If the nodes share the directory, this one may still have to fetch the data sets.
    links = (Path(input_dir, item["path"]) for item in inputs if item["data_id"])
    with contextlib.suppress(OSError), open(f"{directory}/{MARKER_NAME}", "rb") as marker:
        if marker.read(256) == marker_text(digest, run) and all(map(Path.exists, links)):
            verdict_records.reopen(Path(directory))
            return Unpacked()
    if not may_use_cache(plan):
        return _run_unpacker(plan)
    from flurm.unpacking.array_cache import fill_from_cache  # Imported late to keep the stepd small.

    with cache_files.take_turn(Path(directory)):
        is_filled = fill_from_cache(Path(directory), digest, has_copy="nodes" in code)
        return Unpacked() if is_filled else _run_unpacker(plan)


def _run_unpacker(plan: StepPlan) -> Unpacked:
    code, inputs, input_dir = plan["run"]["code"], plan["run"].get("inputs", []), plan["run"].get("input_dir", "")
    directory = code["directory"]
    arguments = [code["digest"], directory, str(plan["run"]["number"])]
    if "nodes" in code:
        outputs = [str(Path(plan["work_dir"], str(path))) for path in (plan.get("stdout"), plan.get("stderr")) if path]
        outputs += code.get("earlier_outputs", [])
        arguments.append(json.dumps([plan["job_id"], plan["node"], code["nodes"], outputs]))
    # The job's own variables, such as PYTHONPATH, must not affect the program. It finds the cluster as srun would.
    if slurm_conf := plan["programs"].get("slurm_conf"):
        cluster = {"SLURM_CONF": slurm_conf}
    else:
        cluster = {name: value for name, value in plan["environment"].items() if name == "FLURM_CONF"}
    if inputs:
        cluster[INPUTS_VARIABLE] = json.dumps([inputs, plan["node"], input_dir])
    full_disk = None
    try:
        result = subprocess.run(
            [sys.executable, "-P", "-s", "-m", _UNPACK_MODULE, *arguments],
            env=package_environment() | cluster | {"FLURM_CLUSTER": "local"},
            cwd="/", stdin=subprocess.DEVNULL, capture_output=True, check=False,
        )  # fmt: skip
    except OSError as error:
        reason = f"cannot run {sys.executable}: {error.strerror}"
    else:
        if not result.returncode:
            return Unpacked(notice=os.fsdecode(result.stdout).strip())
        if result.returncode == NO_ROOM_STATUS:
            full_disk = json.loads(result.stdout)
        lines = os.fsdecode(result.stderr).splitlines()
        reason = lines[-1] if lines else f"the unpacker ended with status {result.returncode}; --mem may be too low"
    action = "put the code snapshot and inputs" if inputs else "unpack the code snapshot"
    return Unpacked(f"cannot {action} into {directory} on {plan['node']}: {reason}", full_disk=full_disk)


def record(spool_dir: Path, plan: StepPlan) -> None:
    """Record in the spool that a step's job uses its directory, if any, and complete its plan. Raises OSError."""
    if (code := plan.get("run", {}).get("code")) is not None:
        (spool_dir / RECORDS_DIR).mkdir(0o700, exist_ok=True)
        owner = {"uid": plan["uid"], "user": plan["user"], "gid": plan["gid"], "gids": plan["gids"]}
        save(spool_dir, owner | {"job_id": plan["job_id"], "path": code["directory"], "ended_s": None})
        if plan["run"].get("number") and (paths := output_records.load_paths(spool_dir, plan["job_id"])):
            code["earlier_outputs"] = [str(Path(paths["work_dir"], paths[name])) for name in ("stdout", "stderr")]


def save(spool_dir: Path, entry: dict[str, Any]) -> None:
    """Write the record of a job directory. Raises OSError."""
    spool.write_record(spool_dir / RECORDS_DIR, Path(entry["path"]).name, entry)


def forget(spool_dir: Path, entry: dict[str, Any]) -> None:
    """Delete the record of a job directory. Raises OSError."""
    output_records.forget_paths(spool_dir, entry["job_id"])
    durability.forget(spool_dir, Path(entry["path"]).name)
    (spool_dir / RECORDS_DIR / Path(entry["path"]).name).unlink(missing_ok=True)


def load_record(spool_dir: Path, name: str) -> dict[str, Any] | None:
    """Return the record of the job directory with this name. One of an earlier owner of the spool is not trusted."""
    directory = spool_dir / RECORDS_DIR
    is_trusted = directory.is_dir() and directory.lstat().st_uid == os.geteuid()
    return spool.read_record(directory, name) if is_trusted else None


def list_records(spool_dir: Path) -> list[str]:
    """Return the names of this node's job directories in order."""
    try:
        names = os.listdir(spool_dir / RECORDS_DIR)  # noqa: PTH208 - each page of a listing would build all paths.
    except FileNotFoundError:
        return []
    return sorted(name for name in names if not name.startswith("."))


def load_records(spool_dir: Path) -> Iterator[dict[str, Any]]:
    """Yield the records of this node's job directories."""
    return filter(None, (load_record(spool_dir, name) for name in list_records(spool_dir)))


def remove_tree(request: dict[str, Any], block_fd: int) -> None:
    """Remove a job's directory and what lies beside it, as its user. A link in its place stays. Raises OSError."""
    Store(path := Path(request["path"])).remove_job()
    cache_files.remove(path)
    submission_files.remove(path)
    verdict_records.remove(path)
    watch_records.remove(path)
    with contextlib.suppress(FileNotFoundError):
        remove_path(earlier_files.locate(path))
    if path.is_symlink() or not path.is_dir():
        return
    prefix = os.fsencode(os.path.realpath(path)) + b"/"
    if any((point + b"/").startswith(prefix) for point in list_mount_points()):
        raise OSError(errno.EBUSY, "a file system is mounted in it")  # Such as a data set, with sshfs.
    remove_path(path)


def write_free_bytes(request: dict[str, Any], block_fd: int) -> None:
    """Write how much the user may still store at a path. Raises OSError."""
    os.write(block_fd, b"%d" % free_bytes(request["path"]))


def write_existence(request: dict[str, Any], block_fd: int) -> None:
    """Append whether each of the directories that `block_fd` lists is there. Raises OSError."""
    paths = json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0))
    os.write(block_fd, json.dumps([Path(path).is_dir() and any(Path(path).iterdir()) for path in paths]).encode())


def sync_file_systems(request: dict[str, Any], block_fd: int) -> None:
    """Make the directories that `block_fd` lists durable. Raises OSError."""
    parents = {Path(path).parent for path in json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0))}
    for parent in filter(Path.is_dir, parents):
        sync_file_system(parent)
