"""Shared code of the job commands: `run`, `submit`, `logs`, `wait`, `queue`, `show` and `cancel`."""

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
from collections.abc import Callable, Container, Iterator, Sequence
from pathlib import Path

import click

from flurm.cli.jobs import job_hints
from flurm.client import batch_submit, job_monitor, jobs, work_directory
from flurm.client.connection import ControllerClient, client_from_config
from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.job_variables import set_explicit_variables
from flurm.client.main import run
from flurm.client.options import Option, ParsedOptions, UsageError, flag, parse, recent, with_arg
from flurm.client.sbatch.directives import split_hetjob_script
from flurm.client.sbatch.request import Script
from flurm.client.text_files import require_utf8, to_unix_text
from flurm.client.value_formats import add_format_hint, to_slurm_value
from flurm.client.version_negotiation import NegotiatingClient
from flurm.config.discovery import has_lab_defaults
from protocol import job_options
from protocol.job_variables import ExplicitNames
from protocol.messages import JobDescription, JobInfo

PASSTHROUGH_SETTINGS = {
    "ignore_unknown_options": True,
    "allow_interspersed_args": False,
    "help_option_names": ["--help"],
}
"""Click context settings for commands that pass their options on to a Slurm command."""
JOB_OPTIONS = (
    ("-c, --cpus N", "Number of CPUs per task."),
    ("--mem SIZE", "Memory per node, e.g. 500M, 4G or 1.5G."),
    ("-G, --gpus N", "Number of GPUs, or a part of one such as 0.25."),
    ("--gpu-mem SIZE", "A part of one GPU with this much of its memory, e.g. 8G."),
    (
        "-t, --time TIME",
        "Time limit after which the job is killed, e.g. 30m, 2h, 1d or 2:00:00. The default is the partition's "
        "default limit, or else its maximum.",
    ),
    ("-p, --partition NAME", "Partition to run the job in."),
    ("-J, --job-name, --name NAME", "Name of the job."),
    ("--env NAME[=VALUE]", "Set a variable in the job, by default to its value here. May be repeated."),
    ("-o, --output FILE", "File for the job's output (default: slurm-JOBID.out)."),
    (
        "--sync [DIR], --no-sync",
        "Run the job in a snapshot of DIR (default: the current directory, or the uv project around it), without what "
        "git ignores and .flurmignore lists. This is the default on a computer outside the cluster, and if the job "
        "needs nodes that lack the directory, but never in the home directory. With --no-sync, the job may run on any "
        "node.",
    ),
    (
        "--requirements FILE, --no-venv",
        "Run the job in a Python environment with the packages of FILE, which implies --sync, or in none. By default, "
        "a snapshot with a uv.lock gets that environment.",
    ),
    *(
        (f"--{option.name} {option.metavar}" if option.metavar else f"--{option.name}, --no-{option.name}", option.help)
        for option in (
            *job_options.UV_OPTIONS,
            *job_options.INPUT_OPTIONS,
            *job_options.IMAGE_OPTIONS,
            *job_options.OPTIONS,
        )
    ),
    *(
        (f"--{option.name}[={option.metavar}]" if option.implied else f"--{option.name} {option.metavar}", option.help)
        for option in job_options.NOTIFY_OPTIONS
    ),
)
"""Help for the most common job options. They are parsed with sbatch's other options, not by click."""
_INTERPRETERS = {".py": "python", ".sh": "bash", ".r": "Rscript", ".jl": "julia"}


class JobCommand(click.Command):
    """A command that submits a job."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the common job options before the command's own."""
        with formatter.section("Job options"):
            formatter.write_dl(JOB_OPTIONS)
        super().format_options(ctx, formatter)


class SelfParsingCommand(JobCommand):
    """A command whose own options are parsed with the job's, so that they can come in any order."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Pass all arguments on. Click only documents and completes the options."""
        return super().parse_args(ctx, args if ctx.resilient_parsing else ["--", *args])


def run_slurm_command(config_path: Path | None, name: str, *args: str, **keywords: bool) -> int:
    """Run FLURM's implementation of the Slurm command `name` and return its exit status."""
    _export_config_path(config_path)
    return run(name, list(args), **keywords)


@contextlib.contextmanager
def connect(config_path: Path | None) -> Iterator[ControllerClient]:
    """Yield a client for the controller, converting client errors in the block to click errors."""
    _export_config_path(config_path)
    with as_click_errors():
        yield NegotiatingClient(client_from_config())


@contextlib.contextmanager
def as_click_errors() -> Iterator[None]:
    """Convert Slurm client errors in the block to click errors, without the command name prefix."""
    try:
        yield
    except UsageError as error:
        raise click.UsageError(str(error).splitlines()[0].partition(": ")[2]) from error
    except RpcError as error:
        raise click.ClickException(error.message or str(error)) from error
    except (CommandError, NotConfiguredError) as error:
        raise click.ClickException(
            add_format_hint(re.sub("(sbatch|stats|history): error: ", "", str(error)))
        ) from error


def resolve_config_option(args: Sequence[str], config_path: Path | None, extra: Sequence[Option] = ()) -> Path | None:
    """Return the --config value among the job options, or else `config_path`.

    If the options include --help, print the help and exit.
    """
    with as_click_errors():
        options = dict(parse_job_args(args, extra)[0])
    if "help" in options:
        click.echo((context := click.get_current_context()).get_help())
        context.exit()
    return Path(path) if (path := options.get("config")) else config_path


def print_notice(text: str) -> None:
    """Print a message to stderr, prefixed to distinguish it from job output."""
    click.echo(f"flurm: {text}", err=True)


def submit_command(
    args: Sequence[str],
    controller: ControllerClient,
    *,
    allow_array: bool,
    prepare: Callable[[JobDescription], None] = lambda job: None,
) -> tuple[int, JobDescription]:
    """Submit job options followed by a command, with a snapshot if the job needs one. Return its ID and description."""

    def build(added: ParsedOptions) -> JobDescription:
        prepare(job := build_job_description(args, controller, allow_array=allow_array, added=added))
        return job

    return work_directory.submit_or_snapshot(build, lambda job: submit_job(job, controller), print_notice)


def build_job_description(
    args: Sequence[str], controller: ControllerClient, *, allow_array: bool, added: ParsedOptions | None = None
) -> JobDescription:
    """Build a batch job description from job options followed by a command, and the options of a second attempt.

    A command that consists of a single argument is run as a shell command line.
    """
    options, command = parse_job_args(args)
    _require_command(options, command)
    if ("notify", None) in options[-1:]:
        _refuse_destination_as_command(command[0], controller)
    # With --chdir, a relative path such as ./job.sh is a command in that directory, not the file here.
    is_elsewhere = "chdir" in dict(options) and "/" in command[0] and not command[0].startswith("/")
    is_script = not is_elsewhere and batch_submit.is_batch_script(command[0])
    if not (is_script or is_elsewhere):
        _refuse_source_file_as_command(args, command)
    script = (
        read_batch_script(command) if is_script else batch_submit.wrap_command(command, is_shell_line=len(command) == 1)
    )
    job = build_script_job(script, [*options, *(added or ())], args, controller)
    if job.array_inx and not allow_array:
        raise click.UsageError(
            "`flurm run` cannot stream the output of a job array: use `flurm submit`, then `flurm wait` and `flurm "
            "logs`"
        )
    if added:  # The first attempt has printed the notices.
        return job
    if not is_script and (path := batch_submit.script_with_ignored_directives(command)):
        name = path.removeprefix("./")
        args = (
            [str(click.get_current_context().command.name), name]
            if batch_submit.is_batch_script(name)
            else ["sbatch", path]
        )
        print_notice(
            f"the #FLURM and #SBATCH lines of {path} are ignored when it runs as a command; "
            f"use `flurm {shlex.join(args)}`"
        )
    if not is_script and (path := batch_submit.windows_script_run_by_shell(command)):
        print_notice(f"the shell will misread the Windows line endings of {path}; convert them, as with dos2unix")
    # The name may be too long for a path.
    if command[1:] and " " in command[0] and not os.path.exists(command[0]):  # noqa: PTH110
        print_notice(
            f"{command[0]!r} is treated as a single program name because arguments follow it; job options go before it"
        )
    return job


def _require_command(options: ParsedOptions, command: list[str]) -> None:
    # --wait is parsed only to be rejected. Otherwise it would abbreviate --wait-all-nodes and take the command as its
    # value.
    if "wait" in dict(options):
        raise click.UsageError(
            "--wait is only supported by `flurm sbatch`; use `flurm run` or `flurm wait` to wait for a job"
        )
    if "json" in dict(options) and click.get_current_context().command.name == "run":
        raise click.UsageError("`flurm run` prints the job's output, so it has no --json; use `flurm submit --json`")
    if not command or not command[0].strip():
        raise click.UsageError("Missing argument 'COMMAND'.")


def check_command(args: Sequence[str], options: ParsedOptions, command: list[str]) -> None:
    """Raise a click error unless the result of `parse_job_args` has a program to run."""
    _require_command(options, command)
    _refuse_source_file_as_command(args, command)


def build_script_job(
    script: Script, options: ParsedOptions, args: Sequence[str], controller: ControllerClient
) -> JobDescription:
    """Build the description of a job that runs a script, with the options that were parsed from `args`."""
    names = name_variables(options)
    options, variables = split_variables(options)
    submit_line = f"{click.get_current_context().command_path} {shlex.join(args)}"
    job = batch_submit.build_submission(script, options, submit_line, controller, print_notice, print_notice)
    _record_origin_without_snapshot(job, controller)
    set_explicit_variables(job, variables, names)
    return job


def split_variables(options: ParsedOptions) -> tuple[ParsedOptions, dict[str, str]]:
    """Return the job options with values in Slurm's formats, and the variables of --env."""
    options = [(name, value and to_slurm_value(name, value)) for name, value in options if name != "config"]
    variables = dict(_parse_variable(value or "") for name, value in options if name == "env")
    return [option for option in options if option[0] != "env"], variables


def name_variables(options: ParsedOptions) -> ExplicitNames:
    """Return which variables of --env have a value on the command line, and which get it from the shell."""
    texts = ((value or "").partition("=") for name, value in options if name == "env")
    has_value = {name: bool(equals) for name, equals, _ in texts}
    parameters = frozenset(filter(has_value.get, has_value))
    return ExplicitNames(parameters, frozenset(has_value) - parameters)


def _record_origin_without_snapshot(job: JobDescription, controller: ControllerClient) -> None:
    """Record the commit of the directory in which a job runs. A site's submit lines are public, so they get none."""
    if not job.work_dir or controller.is_remote_login or not has_lab_defaults(controller.config):
        return
    work_dir = Path(os.path.realpath(job.work_dir))
    # Most jobs need none of the following modules.
    if any(os.path.lexists(path / ".git") for path in (work_dir, *work_dir.parents)):
        from flurm.client.sync.origin import read_origin
        from protocol.code_snapshots import requested_snapshot

        if requested_snapshot(job.spank_job_env) is None:
            read_origin(work_dir, is_snapshot=False).record(job)


def _parse_variable(text: str) -> tuple[str, str]:
    """Return the name and value for --env."""
    name, equals, value = text.partition("=")
    if not re.fullmatch(r"[^\s,]+", name):
        raise click.UsageError(f"--env takes one NAME or NAME=VALUE, not {text!r}")
    if not equals and name not in os.environ:
        raise click.UsageError(f"--env {name}: this variable is not set; export it, or write --env {name}=VALUE")
    return name, value if equals else os.environ[name]


def _refuse_source_file_as_command(args: Sequence[str], command: list[str]) -> None:
    """Catch `flurm submit train.py`, which would wait in the queue only to fail, and say what to run instead."""
    word = command[0].split()[0] if len(command) == 1 else command[0]
    interpreter = _INTERPRETERS.get(Path(word).suffix.lower())
    if interpreter is None or not os.path.isfile(word):  # noqa: PTH113
        return
    if not Path(word).stat().st_size:
        raise click.ClickException(f"{word} is empty")
    # A shell runs an executable file without a #! line as a shell script.
    if (program := shutil.which(word)) and (interpreter == "bash" or _may_have_shebang(program)):
        return
    if interpreter == "python" and not shutil.which("python"):
        interpreter = "python3"
    fixed = [interpreter, *command] if word == command[0] else [f"{interpreter} {command[0]}"]
    line = shlex.join([str(click.get_current_context().command.name), *args[: len(args) - len(command)], *fixed])
    raise click.ClickException(f"{word} cannot be run by itself; name its interpreter: flurm {line}")


def _may_have_shebang(path: str) -> bool:
    try:
        with Path(path).open("rb") as file:
            return file.read(2) == b"#!"
    except OSError:
        return True


def _refuse_destination_as_command(word: str, controller: ControllerClient) -> None:
    """Catch `--notify NAME` and `--notify URL`, whose second word would be run, and stored in the job's record."""
    from flurm.client.extensions import ask
    from protocol.notifications import ListRequest

    if re.fullmatch(r"\w+://\S*|[^\s/@]+@[^\s/@]+\.\w+", word) and not os.path.exists(word):  # noqa: PTH110
        raise click.UsageError("--notify takes no URL or address; store it with `flurm notify add`")
    names = {item.name for item in ask(controller.request, ListRequest()).destinations}
    if word.split(",", maxsplit=1)[0] in names | {job_options.ALL_DESTINATIONS, job_options.NO_DESTINATIONS}:
        raise click.UsageError(f"write --notify={word} with an equals sign, or --notify=all if {word} is the command")


def read_batch_script(command: list[str]) -> Script:
    """Read the script that `command` names. Raises CommandError for a heterogeneous job."""
    from flurm.client.sbatch.command import read_script

    def convert(raw: bytes) -> bytes:
        return to_unix_text(require_utf8(raw.decode(errors="surrogateescape"), command[0])).encode(
            errors="surrogateescape"
        )

    script = read_script(command, convert)
    if len(split_hetjob_script(script.text)) > 1:
        advice = f"submit it with `flurm sbatch {shlex.join(command)}` on a host of the cluster"
        raise CommandError(f"{script.name} is a heterogeneous job; {advice}")
    return script


def submit_job(job: JobDescription, controller: ControllerClient) -> int:
    """Submit the job, print the controller's messages and return the job ID."""
    try:
        job_id, messages = batch_submit.submit(job, controller, print_notice)
    except RpcError as error:
        job_hints.explain_rejection(error, controller)
        raise
    for message in messages:
        print_notice(message)
    return job_id


def require_ended_batch_job(name: str, records: Sequence[JobInfo]) -> None:
    """Raise CommandError unless a job can be submitted again."""
    if not all(map(jobs.is_finished, records)):
        raise CommandError(f"job {name} has not ended yet; `flurm wait {name}` waits for it")
    if not any(job.batch_flag or job.array_job_id for job in records):
        raise CommandError(f"job {name} is not a batch job, so it has no script to submit")


def cancel_job(job_id: str, controller: ControllerClient) -> None:
    """Cancel the job, ignoring SIGINT meanwhile.

    Ctrl-C often arrives twice, because the user repeats it or a parent process forwards it.
    """
    previous_handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        print_notice(f"cancelling job {job_id}")
        job_monitor.kill_job(job_id, controller)
    except RpcError as error:
        if error.is_transient:  # Any other error means that the job has already ended.
            print_notice(f"job {job_id} could not be cancelled and may still run; try `flurm cancel {job_id}`: {error}")
    finally:
        signal.signal(signal.SIGINT, previous_handler)


def print_for_programs(options: Container[str], job_id: int | str, **facts: object) -> bool:
    """Print a job's ID if the options include --parsable, or with --json also other facts. Return whether they do."""
    if "json" in options:
        click.echo(json.dumps({"job_id": job_id, **facts}))
    elif "parsable" in options:
        click.echo(job_id)
    return "json" in options or "parsable" in options


def name_flags(*, parsable: bool, as_json: bool) -> ParsedOptions:
    """Return the options that click has parsed, in the form of those that follow a job option."""
    return [(name, None) for name, is_given in (("parsable", parsable), ("json", as_json)) if is_given]


def parse_job_args(args: Sequence[str], extra: Sequence[Option] = ()) -> tuple[ParsedOptions, list[str]]:
    """Split `args` into the parsed options and the job's command. `extra` are the command's own options."""
    options, command = _parse_options(args, extra)
    if options[-1:] == [("sync", None)] and command and args[-len(command) - 1] != "--" and _is_sync_directory(command):
        later_options, rest = parse_job_args(command[1:], extra)
        return [*options[:-1], ("sync", command[0]), *later_options], rest
    return options, command


def parse_job_and_options(
    words: Sequence[str], config_path: Path | None, extra: Sequence[Option] = ()
) -> tuple[str, ParsedOptions, list[str]]:
    """Split `[OPTIONS] JOB [OPTIONS] [-- COMMAND]` into the job, the options and the command."""
    end = words.index("--") if "--" in words else len(words)
    resolve_config_option(words[:end], config_path, extra)
    before, operands = parse_job_args(words[:end], extra)
    if not operands:
        raise click.UsageError("Missing argument 'JOB'.")
    resolve_config_option(operands[1:], config_path, extra)
    after, rest = parse_job_args(operands[1:], extra)
    if after[-1:] == [("sync", None)] and len(rest) == 1 and Path(rest[0]).is_dir():
        after[-1] = ("sync", rest.pop())
    return operands[0], [*before, *after], [*rest, *words[end + bool(not rest) :]]


def _is_sync_directory(words: list[str]) -> bool:
    """Return whether the word after --sync is its DIR, and not the start of the command."""
    word = words[0]
    if os.path.isdir(word):  # noqa: PTH112
        return not shutil.which(word)  # A project may well have a directory called python or make.
    # A mistyped directory is refused, instead of being submitted as a command that the snapshot cannot contain.
    is_relative_path = re.fullmatch(r"[\w.-][\w./-]*", word) and "/" in word
    return bool(words[1:] and (word.endswith("/") or (is_relative_path and not os.path.lexists(word))))


def _parse_options(args: Sequence[str], extra: Sequence[Option]) -> tuple[ParsedOptions, list[str]]:
    # Click stops parsing at the first unknown value, so the command's own options are accepted here too.
    extra_options = (flag("parsable"), flag("help"), with_arg("config"), recent(with_arg("env")), flag("wait", "W"))
    later_options = (recent(with_arg("job_name", "", "name")), recent(flag("json")))
    return parse("flurm", (*batch_submit.OPTIONS, *extra_options, *later_options, *extra), args, stop_at_operand=True)


def _export_config_path(config_path: Path | None) -> None:
    """Set $FLURM_CONF to `config_path`, if one is given."""
    if config_path is not None:
        os.environ["FLURM_CONF"] = str(config_path.absolute())
