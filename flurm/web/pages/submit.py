"""The job submission page. sbatch's own code parses the script's directives and the form's fields.

That code runs in the controller here, so it must not read files or leak the controller's environment into the job. The
job starts in its owner's home directory, with the owner's login environment on the node.
"""

import re
import shlex
from collections.abc import Mapping
from typing import Any, NamedTuple

import anyio
from starlette.responses import RedirectResponse, Response

from flurm.client import fault_tolerance
from flurm.client.batch_submit import PATH_OPTIONS, dedent_script
from flurm.client.errors import CommandError
from flurm.client.options import UsageError, parse
from flurm.client.sbatch.directives import parse_directives, split_hetjob_script
from flurm.client.sbatch.environment import exported_env, option_env
from flurm.client.sbatch.options import OPTIONS, collect_options, resolve_options, select_flurm_options
from flurm.client.sbatch.request import Script, build_base_description
from flurm.client.text_files import to_unix_text
from flurm.client.value_formats import add_format_hint, to_slurm_values
from flurm.slurm.name_service import identity_of
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages import render
from flurm.web.pages.handlers import Form
from flurm.web.pages.request import PageRequest
from protocol import hostlist
from protocol.constants import JobFlag, MessageType
from protocol.errors import EncodeError
from protocol.job_options import IMAGE_OPTIONS
from protocol.job_options import OPTIONS as FAULT_TOLERANCE_FIELDS
from protocol.messages import JobDescription, SubmitResponse


class FormField(NamedTuple):
    """A field of the submission form: its sbatch option, label and example value."""

    option: str
    label: str
    example: str


FIELDS = (
    FormField("job-name", "Name", ""),
    FormField("partition", "Partition", ""),
    FormField("time", "Time limit", "2h"),
    FormField("cpus-per-task", "CPUs per task", "4"),
    FormField("mem", "Memory per node", "8G"),
    FormField("gpus", "GPUs", "1 or 0.25"),
    FormField("account", "Account", ""),
    FormField("chdir", "Directory", ""),
)
REPLICATION_WAIT_S = 5.0
MAX_OPTIONS_LENGTH = 16 << 10
"""The limit on a form's options, and on a script's directives. Their parsers are slower than linear."""
MAX_MEM_BIND_LENGTH = 256
MAX_SCRIPT_LINES = 100_000
_DIRECTIVE = re.compile(r"^[ \t]*+#(?:SBATCH|PBS|BSUB|FLURM).*", re.M)
UNSUPPORTED_OPTIONS = (
    "nodefile", "bbf", "export_file", "propagate", "uid", "gid", "clusters", "wrap", "wait", "test_only",
)  # fmt: skip
"""Options that would read the controller's files or resource limits, or that control sbatch itself."""


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the empty submission form."""
    partitions = [partition for partition in page.viewer.partitions(page.context) if partition.accepts_jobs]
    home = _home_directory(page.user) if page.user else ""
    return {
        "fields": FIELDS,
        "option_groups": {"Container": IMAGE_OPTIONS, "Fault tolerance": FAULT_TOLERANCE_FIELDS},
        "form": {},
        "partitions": partitions,
        "home": home,
        "failure": [],
    }


async def submit_job(page: PageRequest, form: Form) -> Response:
    """Submit the job and redirect to its page, or show the filled-in form again with the error."""
    user, status = page.user, 400

    def send_submission(user: HttpUser) -> SubmitResponse:
        """Build a batch job from the web form and submit it as `user`, blocking for the response."""
        job = job_from_form(form, user, page.context.now_s)
        return user.fetch(SubmitResponse, MessageType.REQUEST_SUBMIT_BATCH_JOB, job)

    try:
        if user is not None:
            await user.throttle("web UI submission")
            return await _show_submitted_job(page, await user.run_in_thread(lambda: send_submission(user)))
        status, failure = 401, "Your session has ended. Log in again in another tab, then resubmit this form."
    except UsageError as error:
        failure = str(error).partition("\n")[0]
    except EncodeError as error:
        failure = f"{error.field.replace('_', ' ')} is out of range"
    except (CommandError, PersistentRpcError) as error:
        failure = str(error)
    lines = [
        line.removeprefix("sbatch: ").removeprefix("error: ").removeprefix("fatal: ") for line in failure.split("\n")
    ]
    values = {"form": form, "failure": list(map(add_format_hint, lines))}
    return await page.compute(lambda: render.render_page(page, "submit", view(page) | values, status))


async def wait_for_job(page: PageRequest, response: SubmitResponse) -> int:
    """Return the ID of a new job once this controller can show it."""
    job_id = response.job_id or response.step.job_id
    with anyio.move_on_after(REPLICATION_WAIT_S):  # A follower learns of the job slightly later.
        while job_id not in page.viewer.context.cluster.jobs:
            await anyio.sleep(0.01)
    return job_id


async def _show_submitted_job(page: PageRequest, response: SubmitResponse) -> Response:
    """Redirect to the new job, or show the job_submit plugin's message, which is sent only once."""
    job_id = await wait_for_job(page, response)
    if not response.job_submit_user_msg:
        return RedirectResponse(f"/jobs/{job_id}", 303)
    values = {"job_id": job_id, "lines": response.job_submit_user_msg.splitlines()}
    return await page.compute(lambda: render.render_page(page, "submitted", values, 201))


def job_from_form(form: Form, user: HttpUser, now_s: int) -> JobDescription:
    """Build a job description from the submission form. Raises CommandError or UsageError."""
    text, args, home = _normalize_script(form.get("script", "")), _sbatch_args(form), _home_directory(user)
    parsed, operands = parse("sbatch", OPTIONS + fault_tolerance.OPTIONS, args)
    if operands:
        raise CommandError(f"“{operands[0]}” is not an sbatch option")
    parsed = [(name, _expand_home(value, home) if value and name in PATH_OPTIONS else value) for name, value in parsed]
    parsed = to_slurm_values(parsed)
    directives = to_slurm_values(parse_directives(text, "the script", dict(parsed)))
    options = resolve_options(collect_options(directives), collect_options(parsed))
    if unsupported := [name for name in UNSUPPORTED_OPTIONS if name in options]:
        raise CommandError(
            f"--{unsupported[0].replace('_', '-')} is not supported in the web UI; use sbatch in a shell"
        )
    _check_expansions(options)
    work_dir = _expand_home(options.get("chdir") or "~", home)
    options["chdir"] = work_dir = work_dir if work_dir.startswith("/") else f"{home}/{work_dir}"
    job = build_base_description(options, Script(text, "script", []), shlex.join(["sbatch", *args]), now_s)
    fault_tolerance.add_options(job, [*select_flurm_options(options), *parsed])
    job.user_id, job.group_id, job.alloc_sid = user.uid, user.gid, 0
    tasks = job.num_tasks if job.bitflags & JobFlag.NTASKS_SET else None
    variables = exported_env({}, options.get("export")) | option_env(options, job.name or "", tasks)
    variables |= {"SLURM_GET_USER_ENV": "1", "SLURM_SUBMIT_DIR": work_dir}
    job.environment = [*(f"{name}={value}" for name, value in variables.items()), *job.environment]
    return job


def _normalize_script(raw: str) -> str:
    """Validate a submitted script, convert its line endings and add a shebang line if it has none."""
    text = to_unix_text(raw)
    if text.count("\n") > MAX_SCRIPT_LINES:
        raise CommandError(f"The script exceeds {MAX_SCRIPT_LINES:,} lines; use sbatch in a shell")
    if sum(map(len, _DIRECTIVE.findall(text))) > MAX_OPTIONS_LENGTH:
        raise CommandError(f"The script's directives exceed {MAX_OPTIONS_LENGTH:,} characters; use sbatch in a shell")
    # Drop the form's default shebang if a script with its own was pasted below it.
    text = dedent_script(re.sub(r"\A#!/bin/bash\n(?=\s*#!)", "", text))
    if not text:
        raise CommandError("The script is empty")
    if "\0" in text:
        raise CommandError("The script contains a NUL byte; it may be a binary file or saved as UTF-16")
    if len(split_hetjob_script(text)) > 1:
        raise CommandError("Heterogeneous jobs are not supported in the web UI; use sbatch in a shell")
    return ("" if text.startswith("#!") else "#!/bin/sh\n") + text.removesuffix("\n") + "\n"


def _sbatch_args(form: Form) -> list[str]:
    """Convert the form's fields to sbatch arguments. Raises CommandError."""
    if any("\0" in value for name, value in form.items() if name != "script"):
        raise CommandError("A form field contains a NUL byte")
    if sum(len(value) for name, value in form.items() if name != "script") > MAX_OPTIONS_LENGTH:
        raise CommandError(f"The options exceed {MAX_OPTIONS_LENGTH:,} characters; use sbatch in a shell")
    try:
        extra_args = shlex.split(form.get("options", ""))
    except ValueError as error:
        raise CommandError(f"Additional sbatch options: {error}") from None
    args = [f"--{field.option}={value}" for field in FIELDS if (value := form.get(field.option, "").strip())]
    for option in (*IMAGE_OPTIONS, *FAULT_TOLERANCE_FIELDS):
        if value := form.get(option.name, "").strip():
            flags = {} if option.metavar else {"yes": f"--{option.name}", "no": f"--no-{option.name}"}
            args.append(flags.get(value, f"--{option.name}={value}"))
    return args + extra_args


def _check_expansions(options: Mapping[str, Any]) -> None:
    """Raise CommandError for an option that is too large to expand in the controller."""
    if len(options.get("mem_bind") or "") > MAX_MEM_BIND_LENGTH:
        raise CommandError(f"--mem-bind exceeds {MAX_MEM_BIND_LENGTH} characters; use sbatch in a shell")
    for name in ("nodelist", "exclude"):
        try:
            size = hostlist.count(options.get(name))
        except hostlist.HostlistError as error:
            raise CommandError(f"Invalid --{name}: {error}") from None
        if size > hostlist.MAX_UNTRUSTED_HOSTS:
            raise CommandError(f"--{name} names more than {hostlist.MAX_UNTRUSTED_HOSTS:,} nodes")


def _expand_home(path: str, home: str) -> str:
    """Expand a leading `~` or `$HOME`, because no shell has processed the path."""
    return re.sub(r"\A(~|\$HOME|\$\{HOME\})(?=/|\Z)", lambda _: home, path)


def _home_directory(user: HttpUser) -> str:
    return identity_of(user.uid, user.gid).pw_dir or "/"
