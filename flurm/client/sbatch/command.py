"""sbatch: submit a batch script."""

import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from itertools import zip_longest
from pathlib import Path

from msgspec.structs import replace

from flurm.client import caller, cluster_selection, federation, plugins, work_directory
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError, exit_status_overrides
from flurm.client.formatting import format_time
from flurm.client.hostfiles import HOSTFILE_ENV_VAR, expand_hostfiles
from flurm.client.jobs import is_finished
from flurm.client.options import ParsedOptions, parse
from flurm.client.sbatch.directives import parse_directives, split_hetjob_script
from flurm.client.sbatch.options import (
    OPTIONS,
    collect_options,
    inherited_options,
    memory_conflict_warning,
    merge_env_options,
    options_from_env,
    resolve_options,
    select_flurm_options,
)
from flurm.client.sbatch.request import Options, Script, build_job_description
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.submit_retry import retry_while_busy
from flurm.slurm import name_service
from flurm.util.backoff import next_delay_s
from flurm.util.deferred_imports import load_deferred_modules
from protocol.constants import JobState, MessageType, ShowFlag
from protocol.errno import Errno
from protocol.hostlist import expand, fold_sorted
from protocol.job_ids import HET_ENV_KEYWORDS
from protocol.messages.job_info import JobInfo
from protocol.messages.job_submit import JobDescription, JobDescriptionList, SubmitResponse, WillRunResponse
from protocol.messages.replies import ReturnCodeText

__all__ = ["OPTIONS", "merge_component_environments", "read_script", "run", "run_test_only"]

_WRAP_TEMPLATE = "#!/bin/sh\n# This script was created by sbatch --wrap.\n\n{}\n"
_FIRST_POLL_S, _MAX_POLL_S = 1.0, 10.0
_SIZE_ENV_PREFIXES = (
    "SLURM_NTASKS",
    "SLURM_NPROCS",
    "SLURM_CPUS_PER_",
    "SLURM_GPUS",
    "SLURM_MEM_PER_GPU",
    "SLURM_DIST",
)


@exit_status_overrides
def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sbatch and return the exit status."""
    components, all_parsed, operands = [], [], [":", *argv]
    while operands[:1] == [":"]:
        parsed, operands = parse("sbatch", OPTIONS + plugins.active_hooks().options, operands[1:], stop_at_operand=True)
        all_parsed += parsed
        components.append(collect_options(parsed))
    cli_options = _merge_components(components)
    if "version" in cli_options or "help" in cli_options or "usage" in cli_options:
        from flurm.client.main import run as run_command

        return run_command("sbatch", ["--version" if "version" in cli_options else "--help"])
    script = _load_script(cli_options, operands)
    component_options = _resolve_component_options(script, components)
    if plugins.active_hooks() is not plugins.NO_PLUGINS:
        directives = [
            item
            for text in split_hetjob_script(script.text)
            for item in parse_directives(text, script.name, component_options[0])
        ]
        plugins.active_hooks().apply_options(directives + all_parsed)
    options = _merge_components(component_options)
    if "wait" in options:
        caller.require_own_process()
    if "wrap" in cli_options and plugins.active_filter():  # The filter may have changed the command.
        script = _load_script(options, operands)
    CommandLog("sbatch", is_verbose="verbose" in options).dump_options(options)
    requested = cluster_selection.requested_clusters("sbatch", options, controller)
    for option in ("uid", "gid"):
        if option in options and os.getuid():
            raise CommandError(f"sbatch: error: --{option} only permitted by root user", 255)
    if chdir := cli_options.get("chdir"):
        script = script._replace(argv=_resolve_script_in(chdir, script.argv, operands))
    jobs = [build_job_description(item, script, " ".join(["sbatch", *argv]), time.time()) for item in component_options]
    for job in jobs:
        _set_job_owner(job, options.get("uid"), options.get("gid"))
    notify = {name: value for name, value in options.items() if name.startswith("notify")}
    for job, item in zip(jobs, component_options, strict=True):
        if flurm_options := select_flurm_options({**item, **notify}):
            _add_flurm_options(job, flurm_options)
    client = cluster_selection.choose_cluster("sbatch", requested, jobs, controller)
    for job, item in zip(jobs, component_options, strict=True):
        work_directory.add_note(job, client, is_chosen="chdir" in item)
    if "test_only" in options:
        return _run_hetjob_test_only(jobs, client) if jobs[1:] else run_test_only(jobs[0], client)
    return _submit(jobs, options, client, client.cluster if requested else None)


def _add_flurm_options(job: JobDescription, options: ParsedOptions) -> None:
    from flurm.client.fault_tolerance import add_options

    try:
        add_options(job, options)
    except CommandError as error:
        raise CommandError(f"sbatch: error: {error}") from None


def _merge_components(components: Sequence[Options]) -> dict[str, str | None]:
    """Combine the options of a heterogeneous job's components. The first component that sets an option wins."""
    return {name: value for component in reversed(components) for name, value in component.items()}


def _resolve_component_options(script: Script, cli_options: list[dict[str, str | None]]) -> list[Options]:
    """Return the effective options of each hetjob component. An ordinary job has one component."""
    components: list[Options] = []
    variables = dict(options_from_env(os.environ))
    external_options = set(variables).union(*cli_options)
    for text, given in zip_longest(split_hetjob_script(script.text), cli_options):
        explicit = given or {}
        defaults = merge_env_options(parse_directives(text or "", script.name, external_options), variables)
        if cli_filter := plugins.active_filter():
            explicit = collect_options(cli_filter.apply(defaults, list(explicit.items()), script.argv))
        CommandLog("sbatch").info(memory_conflict_warning(defaults, explicit))
        inherited = inherited_options(components[-1], defaults | explicit) if components else {}
        components.append(
            expand_hostfiles(
                resolve_options(inherited | defaults, explicit), "sbatch", os.environ.get(HOSTFILE_ENV_VAR)
            )
        )
    return components


def _set_job_owner(job: JobDescription, uid: str | None, gid: str | None) -> None:
    """Apply --uid and --gid. The group defaults to the user's primary group."""
    import grp

    option = "--uid"
    try:
        if uid is not None:
            user = name_service.get_passwd_entry(uid)
            job.user_id, job.group_id = user.pw_uid, user.pw_gid
        option = "--gid"
        if gid is not None:
            if (group_id := name_service.resolve_group(gid)) is None:
                raise KeyError(gid)
            job.group_id = grp.getgrgid(group_id).gr_gid
    except KeyError:
        raise CommandError(f"sbatch: error: Invalid {option} specification", 255) from None


def _load_script(cli_options: Mapping[str, str | None], operands: list[str]) -> Script:
    """Return the batch script from --wrap, stdin or a file."""
    if (command := cli_options.get("wrap")) is not None:
        if operands:
            raise CommandError("sbatch: error: Script arguments not permitted with --wrap option")
        return Script(_WRAP_TEMPLATE.format(command), "wrap", [])
    if not operands or operands[0] == "-":
        text = sys.stdin.buffer.read()
        return Script(_decode_script(text), "sbatch", ["/dev/stdin", *operands[1:]] if operands else [])
    return read_script(operands)


def read_script(operands: list[str], convert: Callable[[bytes], bytes] = bytes) -> Script:
    """Read and validate the script file named by the first operand; the rest are its arguments. Raises CommandError."""
    path = _find_script(operands[0])
    try:
        text = convert(Path(path).read_bytes())
    except IsADirectoryError:
        text = b""
    except OSError:
        raise CommandError(f"sbatch: error: Unable to open file {path}") from None
    return Script(_decode_script(text), Path(path).name, [_absolute_if_exists(str(Path.cwd()), path), *operands[1:]])


def _find_script(name: str) -> str:
    """Return the script's path, searching PATH for a bare name that is not in the current directory."""
    if "/" in name or Path(name).exists():
        return name
    if Path(name).is_symlink():  # It may point to one of the caller's descriptors.
        caller.require_own_process()
    return next(
        (str(path) for directory in os.get_exec_path() if os.access(path := Path(directory, name), os.R_OK)), name
    )


def _absolute_if_exists(directory: str, path: str) -> str:
    """Return `path` resolved against `directory` if that file exists, or else `path` unchanged."""
    full = path if path.startswith("/") else f"{directory}/{path}"
    return full if Path(full).exists() else path


def _resolve_script_in(directory: str, argv: list[str], operands: list[str]) -> list[str]:
    """Return `argv` with the script path resolved against the job's directory, as Slurm does."""
    if not argv or not operands:
        return argv
    return [
        _absolute_if_exists(directory if directory.startswith("/") else f"{Path.cwd()}/{directory}", operands[0]),
        *argv[1:],
    ]


def _decode_script(raw: bytes) -> str:
    """Decode and validate a batch script. Raises CommandError."""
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


def _send_job(
    job: JobDescription | JobDescriptionList,
    msg_type: MessageType,
    controller: ControllerClient,
    error_prefix: str,
    program: str = "sbatch",
) -> object:
    """Send a job request, retrying while the controller is busy. Raises CommandError."""
    try:
        response = retry_while_busy(
            lambda: controller.request(msg_type, job), lambda text: print(f"{program}: error: {text}", file=sys.stderr)
        )
    except RpcError as error:
        for line in (error.message or "").splitlines():
            print(f"{program}: error: {line}", file=sys.stderr)
        if error.number == Errno.ESLURM_INVALID_GRES:
            error_prefix = f"{program}: error: "
        raise CommandError(f"{error_prefix}{error}") from error
    return response


def merge_component_environments(environments: Sequence[Sequence[str | None]]) -> list[str | None]:
    """Return a hetjob script's environment, given the environment of each component.

    Variables for task, CPU and GPU counts and distribution, such as SLURM_NTASKS, get a suffix such as `_HET_GROUP_1`;
    suffixed ones inherited from another job are dropped. All other variables come from the first component.
    """
    sizes = (
        (n, entry)
        for n, env in enumerate(environments)
        for entry in env
        if entry and entry.startswith(_SIZE_ENV_PREFIXES)
    )
    unsuffixed = ((n, entry) for n, entry in sizes if "_GROUP_" not in entry.partition("=")[0])
    suffixed = [
        entry.replace("=", f"_{group_kind}_GROUP_{n}=", 1) for n, entry in unsuffixed for group_kind in HET_ENV_KEYWORDS
    ]
    return [*(entry for entry in environments[0] if entry and not entry.startswith(_SIZE_ENV_PREFIXES)), *suffixed]


def _submit(
    jobs: list[JobDescription], options: Options, controller: ControllerClient, cluster_name: str | None
) -> int:
    """Submit a batch job, print its ID and return sbatch's exit status, which is the job's with --wait.

    Several `jobs` form a heterogeneous job. `cluster_name`, if given, is printed with the ID. Raises CommandError.
    """
    error_prefix = "sbatch: error: Batch job submission failed: "
    if "#FLURM" in (jobs[0].script or "") or select_flurm_options(options):
        from flurm.client.fault_tolerance import check_support

        try:
            check_support(jobs[0], controller)
        except RpcError as error:
            raise CommandError(error_prefix + (error.message or str(error))) from error
    if len(jobs) == 1:
        response = _send_job(jobs[0], MessageType.REQUEST_SUBMIT_BATCH_JOB, controller, error_prefix)
    else:
        jobs[0].environment = merge_component_environments([job.environment for job in jobs])
        response = _send_job(
            JobDescriptionList(jobs), MessageType.REQUEST_SUBMIT_BATCH_HET_JOB, controller, error_prefix
        )
    if not isinstance(response, SubmitResponse):
        raise CommandError("sbatch: error: Batch job submission failed: Unexpected message received")
    for line in (response.job_submit_user_msg or "").splitlines():
        print(f"sbatch: {line}", file=sys.stderr)
    if cli_filter := plugins.active_filter():
        cli_filter.post_submit(response.job_id)
    if "parsable" in options:
        print(f"{response.job_id};{cluster_name}" if cluster_name else response.job_id)
    elif "quiet" not in options:
        print(f"Submitted batch job {response.job_id}" + (f" on cluster {cluster_name}" if cluster_name else ""))
    if "wait" in options:
        sys.stdout.flush()
        return _wait_for_job(response.job_id, controller)
    return 0


def run_test_only(
    job: JobDescription, controller: ControllerClient, program: str = "sbatch", *, is_component: bool = False
) -> int:
    """Print when and where a job would start, for --test-only. Raises CommandError.

    Federation siblings are not considered for a hetjob component.
    """
    response = _request_will_run(
        job, controller if is_component else cluster_selection.earliest_start_sibling(controller, job), program
    )
    _print_will_run([response], f"nodes {response.node_list} in partition {response.part_name}", program)
    return 0


def _run_hetjob_test_only(jobs: list[JobDescription], controller: ControllerClient) -> int:
    """Print when a heterogeneous job would start, which is when its last component can."""
    first, *rest = jobs
    # Only the first component has the script, but an array applies to all.
    components = [first, *(replace(item, script=None, array_inx=item.array_inx or first.array_inx) for item in rest)]
    responses = [_request_will_run(item, controller, "sbatch") for item in components]
    _print_will_run(responses, fold_sorted({name for item in responses for name in expand(item.node_list)}), "sbatch")
    return 0


def _request_will_run(job: JobDescription, controller: ControllerClient, program: str) -> WillRunResponse:
    """Ask when and where a job would start, printing any job_submit messages. Raises CommandError."""
    response = _send_job(job, MessageType.REQUEST_JOB_WILL_RUN, controller, "allocation failure: ", program)
    if not isinstance(response, WillRunResponse):
        text = response.err_msg if isinstance(response, ReturnCodeText) else None
        raise CommandError(f"allocation failure: {text or 'Unexpected message received'}")
    for line in (response.job_submit_user_msg or "").splitlines():
        print(f"{program}: {line}", file=sys.stderr)
    return response


def _print_will_run(responses: list[WillRunResponse], placement: str, program: str) -> None:
    """Print the --test-only estimate to stderr: start time, CPUs and jobs to be preempted.

    `responses` has one entry per hetjob component, and `placement` is the text that names the nodes.
    """
    start, cpus = (
        format_time(max(response.start_time for response in responses)),
        sum(response.proc_cnt for response in responses),
    )
    print(
        f"{program}: Job {responses[0].job_id} to start at {start} using {cpus} processors on {placement}",
        file=sys.stderr,
    )
    if victims := dict.fromkeys(job_id for response in responses for job_id in response.preemptee_job_id or ()):
        print(f"{program}:   Preempts: {','.join(map(str, victims))}", file=sys.stderr)


def _wait_for_job(job_id: int, controller: ControllerClient) -> int:
    """Poll until the job ends and return its exit code, or an array's highest, including purged tasks."""
    load_deferred_modules()
    delay_s = _FIRST_POLL_S
    statuses: dict[int, int] = {}
    while True:
        delay_s = next_delay_s(delay_s, _FIRST_POLL_S, _MAX_POLL_S)
        time.sleep(delay_s)
        try:
            records = federation.fetch_federated_job(job_id, controller, ShowFlag.ALL | ShowFlag.STRUCK_OUT)
        except RpcError as error:
            if error.number == Errno.ESLURM_INVALID_JOB_ID:
                CommandLog("sbatch").error(
                    f"the controller no longer has a record of job {job_id}; run `sacct -j "
                    f"{job_id}` to see how it ended"
                )
                break
            continue
        statuses |= {job.job_id: _exit_code(job) if is_finished(job) else 0 for job in records}
        if all(is_finished(job) for job in records):
            break
    return max(statuses.values(), default=0)


def _exit_code(job: JobInfo) -> int:
    """Return a finished job's exit code for `sbatch --wait`, or 1 if it failed without one."""
    status = job.exit_code & 0xFFFF
    if os.WIFEXITED(status) and (code := os.WEXITSTATUS(status)):
        return code
    return int(job.exit_code != 0 or job.job_state & 0xFF != JobState.COMPLETE)
