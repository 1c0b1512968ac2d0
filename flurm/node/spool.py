"""flurmd's spool: one directory per step, which records its plan, processes and result across crashes.

    job00042.0.batch/     job 42, first run, batch step; only flurmd's user can list it
        plan              the step's plan as JSON, written before the directory gets its name
        slurm_script      the batch script, which only the job's user may read and execute; absent for srun steps
        waits             exists while the prolog runs, with the environment to rerun it after a crash
        orders            commands received during the prolog (see `deferred_commands`)
        lock              locked (flock) by the stepd until the step ends
        control           the stepd's Unix socket, for a restarted flurmd
        started           PIDs and start times of the stepd and the script, and the boot ID
        status            the result; synced for a batch step unless a controller receives it promptly
        container         the socket of the step's container (see `images.keeper`)
        pulling           exists while the step's image is being pulled
        heard, attached   for srun steps: the events delivered to srun, and each sattach's address
    n1_42.4294967291      the socket on which Slurm's programs query a running step (see `step_socket`)
    preparer-UID-*        the socket on which stepds reach a user's `preparer`
    outputs/              output paths of recent jobs (see `output_records`)
    copies/               the copies that this node holds for others (see `copies.service`)
    copied/               where the copies of this node's jobs are (see `copies.ledger`)
    unsynced/             the job directories that may not be on disk yet (see `copies.durability`)
    prologs/              jobs whose prolog has run (see `prolog_state`)
    images/               each user's container images (see `images.cache`)
    data/                 the data sets that jobs read (see `data_sets.cache`)
    leases/               the leases of fenced runs (see `lease_files`)
    pauses/               suspended jobs (see `suspend_state`)

A step directory is renamed into place once it is complete, so its presence means that the step was accepted. Without
`started`, it may be handed to a stepd. With `started` but no `status` and no lock, the stepd died or the node rebooted.
"""

# Making a Path costs more than most of the calls here.
# ruff: noqa: PTH101, PTH102, PTH104, PTH106, PTH108, PTH208, S103

import json
import os
import shutil
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from flurm.portable import files, trusted_paths
from flurm.util import sealed_json
from flurm.util.output_errors import write_all

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

PLAN, SCRIPT, LOCK, CONTROL, STARTED, STATUS = "plan", "slurm_script", "lock", "control", "started", "status"
GPU_USAGE, PULLING, IMAGES_DIR = "gpu_usage", "pulling", "images"
PENDING_PROLOG, DEFERRED_COMMANDS = "waits", "orders"
SUSPENDED_DIR = "pauses"
_ACL, _UNDEFINED_ID = "system.posix_acl_access", 0xFFFFFFFF
_OWNER, _USER, _GROUP, _MASK, _OTHERS = 0x01, 0x02, 0x04, 0x10, 0x20
"""The tag types of ACL entries (acl(5), linux/posix_acl_xattr.h)."""
_TEMP_PREFIX, _STEP_PREFIX = ".new-", "job"


def prepare(spool: Path) -> None:
    """Create the spool directory and remove incomplete steps and steps owned by other users.

    Foreign steps are untrusted because a plan names the user to run as. All users can list the spool, as scontrol
    requires, but can read only their own scripts.
    """
    ensure_owned(spool)
    spool.chmod(0o755)
    for entry in spool.iterdir():
        is_foreign = entry.name.startswith(_STEP_PREFIX) and entry.lstat().st_uid != os.geteuid()
        if entry.is_symlink() and is_foreign:
            entry.unlink()
        elif is_foreign or entry.name.startswith(_TEMP_PREFIX):
            shutil.rmtree(entry, ignore_errors=True)


def ensure_owned(spool: Path) -> None:
    """Create the spool directory if needed. When running as root, make root its owner and only writer."""
    directory = trusted_paths.make_directory(spool)
    try:
        if os.geteuid() == 0 != os.fstat(directory).st_uid:
            files.chown(directory, 0, 0)
    finally:
        os.close(directory)


def create_step(
    spool: Path, name: str, plan: StepPlan, script: bytes | None, uid: int, gid: int, prolog_env: object = None
) -> bool:
    """Atomically create a step's spool directory. Return False if it already exists.

    `prolog_env` is the environment of the prolog that must finish first, or None if the step may start now.
    """
    final, temp = f"{spool}/{name}", f"{spool}/{_TEMP_PREFIX}{name}-{os.getpid()}"
    if os.access(final, os.F_OK):
        return False
    _remove(temp)
    try:
        os.mkdir(temp, 0o711)
        os.chmod(temp, 0o711)
        _write(f"{temp}/{PLAN}", json.dumps(plan).encode(), 0o600)
        if prolog_env is not None:
            _write(f"{temp}/{PENDING_PROLOG}", json.dumps(prolog_env).encode(), 0o600)
        if script is not None:
            _write(f"{temp}/{SCRIPT}", script, 0o700)
            if os.geteuid() == 0:
                _grant_execute(f"{temp}/{SCRIPT}", uid, gid)
        os.rename(temp, final)
    except OSError:
        _remove(temp)
        raise
    return True


def remove_step(spool: Path, name: str) -> None:
    """Remove a step's directory from the spool."""
    _remove(f"{spool}/{name}")


def write_record(directory: Path | str, name: str, record: Mapping[str, Any]) -> None:
    """Atomically write `record` as sealed JSON to the file `name` in `directory`, without syncing it."""
    _write(f"{directory}/.{name}", sealed_json.dumps(record), 0o600)
    os.rename(f"{directory}/.{name}", f"{directory}/{name}")


def make_durable(directory: Path | str, name: str) -> None:
    """Fsync the file `name` and its directory so that it survives a power failure."""
    for path in (f"{directory}/{name}", directory):
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)


def read_record(directory: Path | str, name: str) -> dict[str, Any] | None:
    """Return a spool file's JSON content, or None if it is missing, damaged or truncated by a power failure."""
    try:
        record: dict[str, Any] = sealed_json.loads(files.read_small_file(f"{directory}/{name}"))
    except FileNotFoundError, ValueError:
        return None
    return record


def read_plan(directory: Path | str) -> StepPlan | None:
    """Return a step's plan, which an older release may have written, or None if it is missing or truncated."""
    return cast("StepPlan | None", read_record(directory, PLAN))


def list_running_steps(spool: Path, job_id: int) -> dict[Path, dict[str, Any]]:
    """Return the directory and the `started` record of each step of a job that is running, with the script first."""
    prefix, steps = f"{_STEP_PREFIX}{job_id:05d}.", {}
    for name in sorted(
        (name for name in os.listdir(spool) if name.startswith(prefix)), key=lambda name: "batch" not in name
    ):
        started = read_record(spool / name, STARTED) or {}
        if "manager_pid" in started and not (spool / name / STATUS).exists():
            steps[spool / name] = started
    return steps


def list_unfinished_steps(spool: Path, job_id: int) -> list[str]:
    """Return the names of a job's steps that have tasks and no result, including those that have yet to start."""
    names = (name for name in os.listdir(spool) if name.startswith(f"{_STEP_PREFIX}{job_id:05d}."))
    return [name for name in names if not (name.endswith("extern") or (spool / name / STATUS).exists())]


def read_pulls(spool: Path, job_id: int) -> list[dict[str, Any]]:
    """Return the image and the user of each pull that a job's steps are waiting for."""
    steps = spool.glob(f"{_STEP_PREFIX}{job_id:05d}.*")
    return [pull for step in steps if (pull := read_record(step, PULLING)) and not (step / STATUS).exists()]


def is_corrupt(directory: Path) -> bool:
    """Return whether a step's plan or pending prolog record exists but cannot be parsed."""
    return any((directory / name).exists() and read_record(directory, name) is None for name in (PLAN, PENDING_PROLOG))


def take_lock(directory: Path) -> int | None:
    """Try to lock a step and return the lock's descriptor, or None if a stepd holds it."""
    fd = os.open(directory / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    if not files.try_lock(fd):
        os.close(fd)
        return None
    return fd


def has_live_stepd(directory: Path) -> bool:
    """Return whether a running stepd holds the step's lock."""
    fd = take_lock(directory)
    if fd is None:
        return True
    os.close(fd)
    return False


def _grant_execute(script: str, uid: int, gid: int) -> None:
    """Let a user read and execute a root-owned script through an ACL, or chown it if ACLs are unsupported.

    The user should not have write access, since filling the spool's disk would block every job.
    """
    entries = (
        (_OWNER, 7, _UNDEFINED_ID),
        (_USER, 5, uid),
        (_GROUP, 0, _UNDEFINED_ID),
        (_MASK, 5, _UNDEFINED_ID),
        (_OTHERS, 0, _UNDEFINED_ID),
    )
    try:
        os.setxattr(script, _ACL, struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries))
    except OSError, AttributeError:  # macOS has no setxattr.
        os.chown(script, uid, gid, follow_symlinks=False)


def _write(path: str, content: bytes, mode: int) -> None:
    """Create or overwrite a file with exactly this mode, failing if `path` is a symbolic link."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW, mode)
    try:
        os.fchmod(fd, mode)
        write_all(fd, content)
    finally:
        os.close(fd)


def _remove(directory: str) -> None:
    """Remove a step directory, ignoring errors. Assumes that no other user can write to it."""
    try:
        for name in os.listdir(directory):
            os.unlink(f"{directory}/{name}")
        os.rmdir(directory)
    except FileNotFoundError as error:
        if error.filename != directory:
            shutil.rmtree(directory, ignore_errors=True)
    except OSError:
        shutil.rmtree(directory, ignore_errors=True)
