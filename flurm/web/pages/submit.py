"""Submitting a script. Its #SBATCH lines are read by sbatch's own code, and the form's fields are options of it.

That happens in the controller, so nothing of this process may get into the job, and no file is read for it: the job
begins in its owner's home, with the environment that his login gives him on the node.
"""

from __future__ import annotations

import re
import shlex
from typing import Any, NamedTuple

import anyio
from starlette.responses import RedirectResponse, Response

from flurm.bridge.users import identity_of
from flurm.client.errors import CommandError
from flurm.client.options import UsageError, parse
from flurm.client.sbatch.directives import from_script, parts_of
from flurm.client.sbatch.environment import asked_variables, exported
from flurm.client.sbatch.options import OPTIONS, gathered, settled
from flurm.client.sbatch.request import Script, without_environment
from flurm.client.submitting import PATHS, unindented
from flurm.web.asking import Asker, TurnedDown
from flurm.web.pages import drawing
from flurm.web.pages.answers import Form
from flurm.web.pages.visit import Visit
from protocol.constants import JobFlag, MessageType
from protocol.errors import EncodeError
from protocol.messages import JobDescription, SubmitResponse

__all__ = ["FIELDS", "carry_out", "described", "view"]


class Field(NamedTuple):
    """Of the form: the option of sbatch that it is, what it is called, and an example."""

    option: str
    label: str
    example: str


FIELDS = (
    Field("job-name", "Name", ""),
    Field("partition", "Partition", ""),
    Field("time", "Time limit", "1:30:00"),
    Field("cpus-per-task", "CPUs per task", "4"),
    Field("mem", "Memory per node", "8G"),
    Field("gpus", "GPUs", "1"),
    Field("account", "Account", ""),
    Field("chdir", "Directory", ""),
)
HEARD_S = 5.0
NOT_FROM_HERE = (
    "nodefile", "bbf", "export_file", "propagate", "uid", "gid", "clusters", "wrap", "wait", "test_only",
)  # fmt: skip
"""Options that would read a file or a limit of the controller's, or are about the command sbatch itself."""


def view(visit: Visit) -> dict[str, Any]:
    """The empty form."""
    partitions = [each for each in visit.viewer.partitions(visit.context) if each.takes_jobs]
    home = _home(visit.asker) if visit.asker else ""
    return {"fields": FIELDS, "form": {}, "partitions": partitions, "home": home, "failure": []}


async def carry_out(visit: Visit, form: Form) -> Response:
    """On to the new job's page; or the form again, as it was filled in, with what was wrong."""
    asker, status = visit.asker, 400

    def submitted(asker: Asker) -> SubmitResponse:
        job = described(form, asker, visit.context.now_s)
        return asker.fetch(SubmitResponse, MessageType.REQUEST_SUBMIT_BATCH_JOB, job)

    try:
        if asker is not None:
            await asker.throttle("web UI submission")
            return await _on_to_the_job(visit, await asker.in_turn(lambda: submitted(asker)))
        status, failure = 401, "Your session has ended. Log in again in another tab, then resubmit this form."
    except UsageError as error:
        failure = str(error).partition("\n")[0]
    except EncodeError as error:
        failure = f"{error.field.replace('_', ' ')} is out of range"
    except (CommandError, TurnedDown) as error:
        failure = str(error)
    lines = [
        each.removeprefix("sbatch: ").removeprefix("error: ").removeprefix("fatal: ") for each in failure.split("\n")
    ]
    values = {"form": form, "failure": lines}
    return await visit.work(lambda: drawing.document(visit, "submit", view(visit) | values, status))


async def _on_to_the_job(visit: Visit, answer: SubmitResponse) -> Response:
    """What a site's plugin has to say of a job is said once, and so gets a page."""
    job_id = answer.job_id or answer.step.job_id
    with anyio.move_on_after(HEARD_S):  # a controller that does not lead hears of the job a moment later
        while job_id not in visit.viewer.context.cluster.jobs:
            await anyio.sleep(0.01)
    if not answer.job_submit_user_msg:
        return RedirectResponse(f"/jobs/{job_id}", 303)
    values = {"job_id": job_id, "lines": answer.job_submit_user_msg.splitlines()}
    return await visit.work(lambda: drawing.document(visit, "submitted", values, 201))


def described(form: Form, asker: Asker, now_s: int) -> JobDescription:
    """The job of a form. Raises CommandError, UsageError."""
    text, words, home = _script(form.get("script", "")), _words(form), _home(asker)
    typed, strays = parse("sbatch", OPTIONS, words)
    if strays:
        raise CommandError(f"“{strays[0]}” is not an sbatch option")
    typed = [(name, _at_home(value, home) if value and name in PATHS else value) for name, value in typed]
    options = settled(gathered(from_script(text, "the script", dict(typed))), gathered(typed))
    if refused := [name for name in NOT_FROM_HERE if name in options]:
        raise CommandError(f"--{refused[0].replace('_', '-')} is not supported in the web UI; use sbatch in a shell")
    folder = _at_home(options.get("chdir") or "~", home)
    options["chdir"] = folder = folder if folder.startswith("/") else f"{home}/{folder}"
    job = without_environment(options, Script(text, "script", []), shlex.join(["sbatch", *words]), now_s)
    job.user_id, job.group_id, job.alloc_sid = asker.uid, asker.gid, 0
    tasks = job.num_tasks if job.bitflags & JobFlag.NTASKS_SET else None
    variables = exported({}, options.get("export")) | asked_variables(options, job.name or "", tasks)
    variables |= {"SLURM_GET_USER_ENV": "1", "SLURM_SUBMIT_DIR": folder}
    job.environment = [*(f"{name}={value}" for name, value in variables.items()), *job.environment]
    return job


def _script(given: str) -> str:
    """As a file would have it: browsers end lines with two characters, and a single command needs no first line.

    One that was pasted below the first line of the empty form has its own.
    """
    text = given.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    text = unindented(re.sub(r"\A#!/bin/bash\n(?=\s*#!)", "", text))
    if not text:
        raise CommandError("The script is empty")
    if "\0" in text:
        raise CommandError("The script contains a NUL byte; it may be a binary file or saved as UTF-16")
    if len(parts_of(text)) > 1:
        raise CommandError("Heterogeneous jobs are not supported in the web UI; use sbatch in a shell")
    return ("" if text.startswith("#!") else "#!/bin/sh\n") + text.removesuffix("\n") + "\n"


def _words(form: Form) -> list[str]:
    if any("\0" in value for name, value in form.items() if name != "script"):
        raise CommandError("A form field contains a NUL byte")
    try:
        more = shlex.split(form.get("options", ""))
    except ValueError as error:
        raise CommandError(f"Additional sbatch options: {error}") from None
    return [f"--{each.option}={value}" for each in FIELDS if (value := form.get(each.option, "").strip())] + more


def _at_home(path: str, home: str) -> str:
    """No shell has seen what was typed."""
    return re.sub(r"\A(~|\$HOME|\$\{HOME\})(?=/|\Z)", lambda _: home, path)


def _home(asker: Asker) -> str:
    return identity_of(asker.uid, asker.gid).pw_dir or "/"
