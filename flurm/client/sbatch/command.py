"""sbatch: submit a batch script."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from itertools import zip_longest
from pathlib import Path

from msgspec.structs import replace

from flurm.bridge.users import entry_of, group_number
from flurm.client import clusters, federation, plugins
from flurm.client.busy import insisting
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused, with_exit_variables
from flurm.client.hostfiles import VARIABLE, with_hostfiles
from flurm.client.jobs import is_over
from flurm.client.options import parse
from flurm.client.sbatch.directives import from_script, parts_of
from flurm.client.sbatch.options import (
    OPTIONS,
    from_environment,
    gathered,
    handed_on,
    memory_left_out,
    settled,
    with_variables,
)
from flurm.client.sbatch.request import Options, Script, describe
from flurm.client.steps.voice import Voice
from flurm.client.texts import moment
from protocol.constants import JobState, MessageType, ShowFlag
from protocol.errno import Errno
from protocol.hostlist import expand, fold_sorted
from protocol.job_ids import PART_WORDS
from protocol.messages import (
    JobDescription,
    JobDescriptionList,
    JobInfo,
    ReturnCodeText,
    SubmitResponse,
    WillRunResponse,
)

__all__ = ["OPTIONS", "foretell", "read_script", "run", "with_sizes_of_parts"]

_WRAP = "#!/bin/sh\n# This script was created by sbatch --wrap.\n\n{}\n"
_FIRST_POLL_S, _LONGEST_POLL_S = 1.0, 10.0
_SIZES = ("SLURM_NTASKS", "SLURM_NPROCS", "SLURM_CPUS_PER_", "SLURM_GPUS", "SLURM_MEM_PER_GPU", "SLURM_DIST")


@with_exit_variables()
def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Submit and return the exit status."""
    parts, in_order, operands = [], [], [":", *argv]
    while operands[:1] == [":"]:
        given, operands = parse("sbatch", OPTIONS + plugins.present().options, operands[1:], operands_end=True)
        in_order += given
        parts.append(gathered(given))
    typed = {name: value for part in parts[::-1] for name, value in part.items()}
    if "version" in typed or "help" in typed or "usage" in typed:
        from flurm.client.main import run as run_command

        return run_command("sbatch", ["--version" if "version" in typed else "--help"])
    script = _script(typed, operands)
    every = _options_by_part(script, parts)
    if plugins.present() is not plugins.NONE:
        written = [each for text in parts_of(script.text) for each in from_script(text, script.name, every[0])]
        plugins.present().settle(written + in_order)
    options = {name: value for part in every[::-1] for name, value in part.items()}
    Voice("sbatch", is_verbose="verbose" in options).tell_options(options)
    named = clusters.named("sbatch", options, controller)
    for option in ("uid", "gid"):
        if option in options and os.getuid():
            raise CommandError(f"sbatch: error: --{option} only permitted by root user", 255)
    if chdir := typed.get("chdir"):
        script = script._replace(argv=_found_from(chdir, script.argv, operands))
    jobs = [describe(each, script, " ".join(["sbatch", *argv]), time.time()) for each in every]
    for job in jobs:
        _become(job, options.get("uid"), options.get("gid"))
    chosen = clusters.choose("sbatch", named, jobs, controller)
    if "test_only" in options:
        return _foretell_parts(jobs, chosen) if jobs[1:] else foretell(jobs[0], chosen)
    return _submit(jobs, options, chosen, chosen.cluster if named else None)


def _options_by_part(script: Script, typed: list[dict[str, str | None]]) -> list[Options]:
    """Those of each part of a heterogeneous job; any other job is one part."""
    found: list[Options] = []
    variables = dict(from_environment(os.environ))
    beside = set(variables).union(*typed)
    for text, own in zip_longest(parts_of(script.text), typed):
        told = with_variables(from_script(text or "", script.name, beside), variables)
        Voice("sbatch").tell(memory_left_out(told, own or {}))
        kept = handed_on(found[-1], told | (own or {})) if found else {}
        found.append(with_hostfiles(settled(kept | told, own or {}), "sbatch", os.environ.get(VARIABLE)))
    return found


def _become(job: JobDescription, uid: str | None, gid: str | None) -> None:
    """Make it the job of another user, with his own group unless another one is named."""
    import grp

    option = "--uid"
    try:
        if uid is not None:
            user = entry_of(uid)
            job.user_id, job.group_id = user.pw_uid, user.pw_gid
        option = "--gid"
        if gid is not None:
            if (number := group_number(gid)) is None:
                raise KeyError(gid)
            job.group_id = grp.getgrgid(number).gr_gid
    except KeyError:
        raise CommandError(f"sbatch: error: Invalid {option} specification", 255) from None


def _script(typed: Mapping[str, str | None], operands: list[str]) -> Script:
    if (command := typed.get("wrap")) is not None:
        if operands:
            raise CommandError("sbatch: error: Script arguments not permitted with --wrap option")
        return Script(_WRAP.format(command), "wrap", [])
    if not operands or operands[0] == "-":
        text = sys.stdin.buffer.read()
        return Script(_checked(text), "sbatch", ["/dev/stdin", *operands[1:]] if operands else [])
    return read_script(operands)


def read_script(operands: list[str]) -> Script:
    """Read and validate the script file named by the first operand; the rest are its arguments. Raises CommandError."""
    path = _script_path(operands[0])
    try:
        text = Path(path).read_bytes()
    except IsADirectoryError:
        text = b""
    except OSError:
        raise CommandError(f"sbatch: error: Unable to open file {path}") from None
    return Script(_checked(text), Path(path).name, [_full_path(str(Path.cwd()), path), *operands[1:]])


def _script_path(given: str) -> str:
    """A name without a folder that is not here is looked for in PATH."""
    if "/" in given or Path(given).exists():
        return given
    return next((str(path) for each in os.get_exec_path() if os.access(path := Path(each, given), os.R_OK)), given)


def _full_path(directory: str, path: str) -> str:
    full = path if path.startswith("/") else f"{directory}/{path}"
    return full if Path(full).exists() else path


def _found_from(directory: str, argv: list[str], operands: list[str]) -> list[str]:
    """The script's path is looked for in the job's directory, as Slurm does it."""
    if not argv or not operands:
        return argv
    return [_full_path(directory if directory.startswith("/") else f"{Path.cwd()}/{directory}", operands[0]), *argv[1:]]


def _checked(raw: bytes) -> str:
    """The script as text. Raises CommandError for one that cannot be meant."""
    if not raw:
        raise CommandError("sbatch: error: Batch script is empty!")
    text = raw.partition(b"\0")[0].decode(errors="surrogateescape")
    if not text.strip():
        raise CommandError("sbatch: error: Batch script contains only whitespace!")
    if not text.startswith("#!"):
        raise CommandError(
            "sbatch: error: This does not look like a batch script.  The first\n"
            "sbatch: error: line must start with #! followed by the path to an interpreter.\n"
            "sbatch: error: For instance: #!/bin/sh"
        )
    if b"\0" in raw:
        raise CommandError(
            "sbatch: error: The SLURM controller does not allow scripts that\n"
            "sbatch: error: contain a NULL character '\\0'."
        )
    if "\r\n" in text:
        raise CommandError(
            "sbatch: error: Batch script contains DOS line breaks (\\r\\n)\n"
            "sbatch: error: instead of expected UNIX line breaks (\\n)."
        )
    if "\r" in text.strip().partition("\n")[0]:
        raise CommandError("sbatch: error: Batch script uses \\r for line breaks; convert them to \\n.")
    return text


def _ask(
    job: JobDescription | JobDescriptionList,
    msg_type: MessageType,
    controller: Controller,
    failure: str,
    program: str = "sbatch",
) -> object:
    try:
        answer = insisting(
            lambda: controller.ask(msg_type, job), lambda text: print(f"{program}: error: {text}", file=sys.stderr)
        )
    except Refused as error:
        for line in (error.message or "").splitlines():
            print(f"{program}: error: {line}", file=sys.stderr)
        if error.number == Errno.ESLURM_INVALID_GRES:
            failure = f"{program}: error: "
        raise CommandError(f"{failure}{error}") from error
    return answer


def with_sizes_of_parts(environments: Sequence[Sequence[str | None]]) -> list[str | None]:
    """The variables of a script whose parts have these; without the sizes of the parts of another job."""
    sizes = ((n, each) for n, told in enumerate(environments) for each in told if each and each.startswith(_SIZES))
    plain = ((n, each) for n, each in sizes if "_GROUP_" not in each.partition("=")[0])
    own = [each.replace("=", f"_{word}_GROUP_{n}=", 1) for n, each in plain for word in PART_WORDS]
    return [*(each for each in environments[0] if each and not each.startswith(_SIZES)), *own]


def _submit(jobs: list[JobDescription], options: Options, controller: Controller, where: str | None) -> int:
    failure = "sbatch: error: Batch job submission failed: "
    if len(jobs) == 1:
        answer = _ask(jobs[0], MessageType.REQUEST_SUBMIT_BATCH_JOB, controller, failure)
    else:
        jobs[0].environment = with_sizes_of_parts([job.environment for job in jobs])
        answer = _ask(JobDescriptionList(jobs), MessageType.REQUEST_SUBMIT_BATCH_HET_JOB, controller, failure)
    if not isinstance(answer, SubmitResponse):
        raise CommandError("sbatch: error: Batch job submission failed: Unexpected message received")
    for line in (answer.job_submit_user_msg or "").splitlines():
        print(f"sbatch: {line}", file=sys.stderr)
    if "parsable" in options:
        print(f"{answer.job_id};{where}" if where else answer.job_id)
    elif "quiet" not in options:
        print(f"Submitted batch job {answer.job_id}" + (f" on cluster {where}" if where else ""))
    if "wait" in options:
        sys.stdout.flush()
        return _wait(answer.job_id, controller)
    return 0


def foretell(job: JobDescription, controller: Controller, program: str = "sbatch", *, is_part: bool = False) -> int:
    """--test-only: when and where a job would start; a part of one goes to no sibling. Raises CommandError."""
    answer = _forecast(job, controller if is_part else clusters.soonest_sibling(controller, job), program)
    _tell_forecast([answer], f"nodes {answer.node_list} in partition {answer.part_name}", program)
    return 0


def _foretell_parts(jobs: list[JobDescription], controller: Controller) -> int:
    """A heterogeneous job starts when its last part can. The script is of the first; an array would be of all."""
    first, *later = jobs
    parts = [first, *(replace(each, script=None, array_inx=each.array_inx or first.array_inx) for each in later)]
    answers = [_forecast(each, controller, "sbatch") for each in parts]
    _tell_forecast(answers, fold_sorted({name for each in answers for name in expand(each.node_list)}), "sbatch")
    return 0


def _forecast(job: JobDescription, controller: Controller, program: str) -> WillRunResponse:
    answer = _ask(job, MessageType.REQUEST_JOB_WILL_RUN, controller, "allocation failure: ", program)
    if not isinstance(answer, WillRunResponse):
        text = answer.err_msg if isinstance(answer, ReturnCodeText) else None
        raise CommandError(f"allocation failure: {text or 'Unexpected message received'}")
    for line in (answer.job_submit_user_msg or "").splitlines():
        print(f"{program}: {line}", file=sys.stderr)
    return answer


def _tell_forecast(parts: list[WillRunResponse], where: str, program: str) -> None:
    start, cpus = moment(max(each.start_time for each in parts)), sum(each.proc_cnt for each in parts)
    print(f"{program}: Job {parts[0].job_id} to start at {start} using {cpus} processors on {where}", file=sys.stderr)
    if victims := dict.fromkeys(job_id for each in parts for job_id in each.preemptee_job_id or ()):
        print(f"{program}:   Preempts: {','.join(map(str, victims))}", file=sys.stderr)


def _wait(job_id: int, controller: Controller) -> int:
    """Ask until the job is over; its exit code, of an array the highest, also of tasks that are forgotten by then."""
    pause_s = _FIRST_POLL_S
    statuses: dict[int, int] = {}
    while True:
        pause_s = min(pause_s * 2, _LONGEST_POLL_S)
        time.sleep(pause_s)
        try:
            found = federation.job(job_id, controller, ShowFlag.ALL | ShowFlag.STRUCK_OUT)
        except Refused as error:
            if error.number == Errno.ESLURM_INVALID_JOB_ID:
                Voice("sbatch").complain(
                    f"the controller no longer has a record of job {job_id}; run `sacct -j "
                    f"{job_id}` to see how it ended"
                )
                break
            continue
        statuses |= {job.job_id: _status(job) if is_over(job) else 0 for job in found}
        if all(is_over(job) for job in found):
            break
    return max(statuses.values(), default=0)


def _status(job: JobInfo) -> int:
    status = job.exit_code & 0xFFFF
    if os.WIFEXITED(status) and (code := os.WEXITSTATUS(status)):
        return code
    return int(job.exit_code != 0 or job.job_state & 0xFF != JobState.COMPLETE)
