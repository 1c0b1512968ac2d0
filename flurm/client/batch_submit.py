"""Submission of a command as a batch job, for `flurm run`, `flurm submit` and the Python API."""

import contextlib
import os
import re
import shlex
import shutil
import textwrap
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from flurm.client import cluster_selection, fault_tolerance, submit_retry, work_directory
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.hostfiles import expand_hostfiles
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_names import name_of_command, name_of_shell_line
from flurm.client.options import ParsedOptions, flag, optional_arg, recent, with_arg
from flurm.client.parallel_queries import start_query
from flurm.client.remote.submission import build_remote_description
from flurm.client.sbatch.directives import parse_directives
from flurm.client.sbatch.environment import without_job_task_env
from flurm.client.sbatch.options import (
    collect_options,
    merge_env_options,
    options_from_env,
    resolve_options,
    select_flurm_options,
)
from flurm.client.sbatch.request import Script, build_job_description
from flurm.client.value_formats import to_slurm_values
from flurm.slurm.provenance import abbreviate_array_command
from protocol.constants import MessageType
from protocol.job_inputs import input_paths
from protocol.job_options import JobOptions
from protocol.messages.job_submit import JobDescription, SubmitResponse

OPTIONS = (
    *(field.option for field in JOB_FIELDS if field.option),
    with_arg("cpus_per_task", "", "cpus"),
    with_arg("export"),
    optional_arg("propagate"),
    *fault_tolerance.OPTIONS,
    recent(optional_arg("sync")),
    recent(flag("no_sync")),
    recent(with_arg("requirements")),
    recent(flag("venv")),
    recent(flag("no_venv")),
)
"""The sbatch options that describe the job, and FLURM's own."""
PATH_OPTIONS = ("chdir", "input", "output", "error", "nodefile", "bbf", "container", "heartbeat_file", "requirements")
"""Options in which a shell would have expanded `~`."""
_STD_STREAM_REDIRECTS = (("output", "/dev/stdout"), ("error", "/dev/stderr"))
"""These paths discard output on a node. The user wants to see the output, so the default file is used instead."""
_UNBUFFERED = "PYTHONUNBUFFERED"
"""Python buffers output to a file, so a job would seem silent to `flurm logs` and to --stall-timeout."""
_SBATCH_ONLY_OPTIONS = ("test_only", "wait", "uid", "gid", "wrap")
"""Options that a script's directives may contain but only sbatch implements."""
_BYTE_ORDER_MARKS = b"\xef\xbb\xbf\xff\xfe"
_WINDOWS_SHEBANG = re.compile(rb"(?:\xef\xbb\xbf|\xff\xfe|\xfe\xff\0)#\0?!|#![^\n]*\r")
"""A first line that names an interpreter which the kernel would not find."""
_SIMPLE_COMMAND = re.compile(r"""(?:[\w \t./=:,@%+~-]|'[^']*'|"[^"`$\\]*")+""")
"""A shell line that consists of a single simple command."""
_BUILTIN_OR_ASSIGNMENT = re.compile(
    r"[.:[]|alias|builtin|cd|command|declare|echo|eval|exec|exit|export|false|hash|kill|printf|pwd|read|set|source"
    r"|test|time|times|trap|true|type|ulimit|umask|unset|wait|\w+=.*",
    re.DOTALL,
)


def wrap_command(command: Sequence[str], *, is_shell_line: bool) -> Script:
    """Build a batch script that runs an argument list, or the shell line in `command[0]`."""
    line = command[0] if is_shell_line else shlex.join(command)
    first = line.split()[0] if is_shell_line else command[0]
    if _is_external_program(first) and (not is_shell_line or _SIMPLE_COMMAND.fullmatch(line)):
        line = f"exec {line}"  # Otherwise a signal that the program handles would kill the shell and the job.
    name = name_of_shell_line(command[0]) if is_shell_line else name_of_command(command)
    return Script(f"#!/bin/sh\n{line}\n", name, [])


def is_batch_script(word: str) -> bool:
    """Return whether a word names a script file that the shell could not run as a command."""
    if not _is_external_program(word):
        return False
    if shutil.which(word):  # Under WSL, every file on a Windows drive is executable.
        return "/" in word and bool(_WINDOWS_SHEBANG.match(_read_head(word)))
    head = _read_head(word).replace(b"\0", b"").lstrip(_BYTE_ORDER_MARKS)  # UTF-16 is refused later, by name.
    return head.startswith(b"#!") or b"#SBATCH" in head


def script_with_ignored_directives(command: Sequence[str]) -> str | None:
    """Return the path of a script with #SBATCH or #FLURM lines that the command runs, or None.

    The script may be run directly or through sh or bash.
    """
    first, *rest = command[0].split() if len(command) == 1 else command
    head = _read_head(path := _shell_operand([first, *rest]) or first).lstrip(_BYTE_ORDER_MARKS)
    return path if head.startswith(b"#!") and re.search(rb"\n#(SBATCH|FLURM\b)", head) else None


def windows_script_run_by_shell(command: Sequence[str]) -> str | None:
    """Return the path of a file with Windows line endings that the command passes to sh or bash, or None."""
    path = _shell_operand(command[0].split() if len(command) == 1 else command)
    return path if path and _read_head(path).partition(b"\n")[0].endswith(b"\r") else None


def _shell_operand(words: Sequence[str]) -> str | None:
    return words[1] if words[1:] and Path(words[0]).name in ("sh", "bash") else None


def _read_head(path: str) -> bytes:
    """Return the start of a regular file, or nothing if the path names none that can be read."""
    with contextlib.suppress(OSError, ValueError):
        if Path(path).is_file():
            with Path(path).open("rb") as file:
                return file.read(4096)
    return b""


def dedent_script(text: str) -> str:
    """Dedent a triple-quoted or pasted script, because an indented #SBATCH line is only a comment."""
    if text[: len(text) - len(text.lstrip())].endswith((" ", "\t")):
        text = textwrap.dedent(text)
        head = re.match(r"(?:[ \t]*(?:#.*)?\n)*", text)  # An unindented here-document defeats dedent().
        assert head is not None
        text = re.sub(r"(?m)^[ \t]+", "", head[0]) + text[head.end() :]
    return text.lstrip()


def build_submission(
    script: Script,
    given: ParsedOptions,
    submit_line: str,
    controller: ControllerClient,
    log: Callable[[str], object] = len,
    warn: Callable[[str], object] = len,
) -> JobDescription:
    """Build the job description to submit, and upload its code snapshot. Raises CommandError, RpcError or UsageError.

    Explicit options override SBATCH_* variables, which override the script's directives. Python's output is unbuffered
    unless the caller's environment or --export sets PYTHONUNBUFFERED. `log` and `warn` report on the upload.
    """
    given = fault_tolerance.interpret_extra(given, controller)
    if "from" in dict(given):
        from flurm.client.source_jobs import with_source_ids

        given = with_source_ids(given, controller)
    directives = to_slurm_values(parse_directives(script.text, script.name, dict(options_from_env(os.environ))))
    defaults = merge_env_options(directives, dict(options_from_env(os.environ, OPTIONS)))
    if unsupported := next((name for name in _SBATCH_ONLY_OPTIONS if name in defaults), None):
        raise CommandError(f"{script.name}: --{unsupported.replace('_', '-')} is supported only by sbatch")
    options = expand_hostfiles(resolve_options(defaults, collect_options(given)), "sbatch")
    options = {name: value for name, value in options.items() if (name, value) not in _STD_STREAM_REDIRECTS}
    if remote := cluster_selection.first_remote_name(options.get("clusters"), controller):
        raise CommandError(f"{script.name}: '{remote}' is another cluster; use sbatch to submit to it")
    if options.get("array"):
        submit_line = abbreviate_array_command(submit_line)
    if controller.session is not None:
        job = build_remote_description(options, script, submit_line, controller.session.login.account)
    else:
        job = build_job_description(options, script, submit_line, time.time(), without_job_task_env(os.environ))
    requested = fault_tolerance.add_options(job, [*select_flurm_options(defaults), *given])
    if not any(item and item.startswith(f"{_UNBUFFERED}=") for item in job.environment):
        job.environment.append(f"{_UNBUFFERED}={os.environ.get(_UNBUFFERED, '1')}")
    inputs = _check_inputs(requested, controller)
    venv_options = ["--requirements"] if "requirements" in options else requested.uv_arguments()
    if has_snapshot := _wants_snapshot(given, options.get("chdir"), controller, warn, bool(inputs or venv_options)):
        attach_project(job, requested, options, given, controller, log, warn)
    elif venv_options:
        raise CommandError(f"{venv_options[0]} needs a snapshot; add --sync")
    elif inputs and options.get("chdir"):
        raise CommandError("a job with --data or --from runs in a directory of its own, so --chdir must lie in --sync")
    elif "FLURM_GIT_COMMIT" in os.environ:  # The commit of the job that submits this one.
        job.environment = [item for item in job.environment if item and not item.startswith("FLURM_GIT_")]
    if not has_snapshot and not inputs:
        work_directory.add_note(job, controller, is_chosen="chdir" in options or "no_sync" in dict(given))
    return job


def attach_project(
    job: JobDescription,
    requested: JobOptions,
    options: Mapping[str, str | None],
    given: ParsedOptions,
    controller: ControllerClient,
    log: Callable[[str], object],
    warn: Callable[[str], object],
) -> None:
    """Give a job the snapshot of --sync, with its commit and Python environment. Raises CommandError or RpcError."""
    from flurm.client.sync import origin, roots, upload, venv

    plan = venv.plan_venv(job, requested, given, options.get("chdir"), warn, is_remote=controller.session is not None)
    get_origin = start_query(controller, lambda: origin.read_origin(plan.root, is_snapshot=True, project=plan.project))
    tree = upload.attach_snapshot(job, str(plan.root), options, controller, log, warn, _input_paths(requested))
    roots.record_roots(job, tree.root)
    get_origin().record(job)
    venv.attach_venv(job, tree, plan)


def _check_inputs(requested: JobOptions, controller: ControllerClient) -> list[str]:
    """Return the paths of a job's inputs. Raises CommandError if it needs the files of a job that cannot give them."""
    if requested.from_jobs:
        from flurm.client.source_jobs import list_sources

        for source in requested.from_jobs:
            list_sources(source._replace(needs_success=not requested.now), controller)
    return _input_paths(requested)


def _input_paths(requested: JobOptions) -> list[str]:
    try:
        return input_paths(requested.data, requested.from_jobs)
    except ValueError as error:
        raise CommandError(str(error)) from None


def _wants_snapshot(
    given: ParsedOptions,
    chdir: str | None,
    controller: ControllerClient,
    warn: Callable[[str], object],
    is_implied: bool,
) -> bool:
    """Return whether a job gets a snapshot.

    That is the default for a remote login and if other options imply it, unless --chdir names no directory inside the
    current one, or the home directory would be sent.
    """
    for name, _ in reversed(given):
        if name in ("sync", "no_sync"):
            return name == "sync"
    return (controller.session is not None or is_implied) and can_sync_by_default(chdir, warn)


def can_sync_by_default(chdir: str | None, warn: Callable[[str], object]) -> bool:
    """Return whether the current directory contains a job's working directory, but not the home directory."""
    work_dir = Path(os.path.realpath(chdir or "."))
    if not (os.path.isdir(work_dir) and work_dir.is_relative_to(Path.cwd())):  # noqa: PTH112
        return False
    if work_directory.contains_home(Path.cwd()):
        warn(
            f"the job runs without a snapshot, because that of {Path.cwd()} would contain your home directory; "
            "change to a project's directory, or use --sync to send it anyway"
        )
        return False
    return True


def submit(
    job: JobDescription,
    controller: ControllerClient,
    log: Callable[[str], object],
    timeout_s: float = submit_retry.TIMEOUT_S,
) -> tuple[int, list[str]]:
    """Submit a batch job and return its ID and the job_submit messages for the user.

    `log` is called if a busy controller forces a retry. Raises RpcError or CommandError.
    """
    fault_tolerance.check_support(job, controller)
    response = submit_retry.retry_while_busy(
        lambda: controller.fetch(SubmitResponse, MessageType.REQUEST_SUBMIT_BATCH_JOB, job), log, timeout_s
    )
    return response.job_id, (response.job_submit_user_msg or "").splitlines()


def _is_external_program(word: str) -> bool:
    """Return whether a word is not a shell builtin, an assignment or a function such as `module`."""
    return not _BUILTIN_OR_ASSIGNMENT.fullmatch(word) and f"BASH_FUNC_{word}%%" not in os.environ
