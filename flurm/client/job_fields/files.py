"""What the job runs, where its streams go, comments on it, and how it is treated."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

from flurm.bridge.times import full_span
from flurm.client.errors import CommandError
from flurm.client.job_fields.reading import always, count_from_0, if_any, minutes
from flurm.client.job_fields.row import Change, Column, JobField, Options, Part, Update, View, line, only
from flurm.client.job_fields.told import tell
from flurm.client.options import flag, maybe, takes
from flurm.client.text_files import text_of
from flurm.client.texts import span, user_name
from protocol.constants import JobFlag, OpenMode
from protocol.messages import JobDescription, JobInfo
from protocol.versions import Version

__all__ = ["FIELDS", "SWITCH_WAIT"]

SWITCH_WAIT = "wait_for_switch"
"""How long to wait for `--switches`, where only a variable says it."""

_OPEN_MODES = {"a": OpenMode.APPEND, "t": OpenMode.TRUNCATE}


def _open_mode(given: str, now_s: float) -> int:
    if (letter := given[0].lower()) not in _OPEN_MODES:
        raise ValueError(given)
    return int(_OPEN_MODES[letter])


def _put_work_dir(job: JobDescription, options: Options) -> None:
    given = options.get("chdir")
    try:
        here = str(Path.cwd())
    except OSError as error:
        raise CommandError(f"sbatch: error: getcwd failed: {error.strerror}", 255) from None
    job.work_dir = here if not given else given if given.startswith("/") else f"{here}/{given}"


def _put_streams(job: JobDescription, options: Options) -> None:
    """Paths of the three streams, seen from the job's directory; `none` is nowhere."""
    job.std_in = _path(options.get("input"), job.work_dir) or "/dev/null"
    job.std_out = _path(options.get("output"), job.work_dir)
    job.std_err = _path(options.get("error"), job.work_dir)


def _path(given: str | None, work_dir: str | None) -> str | None:
    if given is not None and given.lower() == "none":
        return "/dev/null"
    return given if given is None or given.startswith("/") else f"{work_dir}/{given}"


def _put_switches(job: JobDescription, options: Options) -> None:
    """`COUNT[@TIME]`; the time has a variable of its own."""
    most, _, wait = (options.get("switches") or "").partition("@")
    if most:
        job.req_switch = count_from_0(most, 0)
    if wait := wait or options.get(SWITCH_WAIT) or "":
        job.wait4switch = minutes(wait, 0) * 60


def _change_switches(change: Change, value: str) -> None:
    _put_switches(change.record, {"switches": value})  # type: ignore[arg-type]


def _end_for_dependency(given: str, now_s: float) -> JobFlag:
    return {"yes": JobFlag.KILL_INV_DEP, "no": JobFlag.NO_KILL_INV_DEP}[given.lower() or "yes"]


def _read_burst_buffer(given: str, now_s: float) -> str:
    """What the file says."""
    try:
        return text_of(Path(given).read_bytes())
    except OSError:
        raise CommandError("sbatch: error: Invalid --bbf specification") from None


def _goes_on(word: str, now_s: float) -> int | None:
    """Whether the job ends with one of its nodes."""
    return {"": 0, "off": None}[word.lower()]


def _output(job: JobInfo, view: View) -> str:
    is_plain = not (job.std_out or job.array_job_id)
    return f"{job.work_dir}/slurm-{job.job_id}.out" if is_plain else _output_pattern(job)


def _filled_in(path: str, job: JobInfo) -> str:
    """A path with the patterns that the controller leaves to the client filled in."""
    known = {
        "A": str(job.array_job_id or job.job_id),
        "a": str(job.array_task_id),
        "j": str(job.job_id),
        "u": user_name(job.user_id),
        "x": job.name or "",
    }
    return re.sub(r"%([Aajux])", lambda found: known[found[1]], path)


def _output_pattern(job: JobInfo) -> str:
    return job.std_out or f"{job.work_dir}/slurm-{'%A_%a' if job.array_job_id else '%j'}.out"


def _stream_line(title: str, path: Callable[[JobInfo], str]) -> Part:
    """Only batch scripts have streams of their own."""
    return line(title, text=lambda job, view: _filled_in(path(job), job) if job.batch_flag else None)


def _comment_line(title: str) -> Part:
    return line(title, lambda comment: f"{comment} " if comment else None)


def _switches_part(job: JobInfo, view: View) -> str | None:
    return f"{job.req_switch}@{full_span(job.wait4switch)}" if job.req_switch else None


def _dependency_part(flags: int) -> str | None:
    if not flags & (JobFlag.KILL_INV_DEP | JobFlag.NO_KILL_INV_DEP):
        return None
    return "Yes" if flags & JobFlag.KILL_INV_DEP else "No"


def _put_oom_kill(job: JobDescription, options: Options) -> None:
    """Whether all tasks of a step end when one is killed for its memory; the job's steps are told."""
    if "oom_kill_step" in options:
        job.oom_kill_step = {"0": 0, "1": 1}[options["oom_kill_step"] or "1"]
        tell(job, SLURM_OOM_KILL_STEP=str(job.oom_kill_step))


FIELDS = (
    JobField("command", squeue=Column("COMMAND", "o"), show=line("Command")),
    JobField("work_dir", option=takes("chdir", "D", "chdir", "workdir"), put=_put_work_dir, update=Update("Wo[rkDir]"),
        squeue=Column("WORK_DIR", "Z"), show=line("WorkDir")),
    JobField("admin_comment", option=takes("admin_comment"), update=Update("AdminC[omment]", signed="="),
        squeue=Column("ADMIN_COMMENT", words="admin_comment"), show=_comment_line("AdminComment")),
    JobField("system_comment", squeue=Column("SYSTEM_COMMENT", words="system_comment"),
        show=_comment_line("SystemComment")),
    JobField("comment", option=takes("comment"), update=Update("Com[ment]"),
        squeue=Column("COMMENT", "k"), show=_comment_line("Comment")),
    JobField("extra", option=takes("extra"), update=Update("Ext[ra]")),
    JobField("std_err", option=takes("error", "e", variable="SBATCH_ERROR"), put=_put_streams, update=Update("StdErr"),
        squeue=Column("STDERR", text=lambda job, view: job.std_err or _output(job, view)),
        show=_stream_line("StdErr", lambda job: job.std_err or _output_pattern(job))),
    JobField("std_in", option=takes("input", "i", variable="SBATCH_INPUT"), put=_put_streams, update=Update("StdIn"),
        squeue=Column("STDIN", write=lambda path: path or "/dev/null"),
        show=_stream_line("StdIn", lambda job: job.std_in or "/dev/null")),
    JobField("std_out", option=takes("output", "o", variable="SBATCH_OUTPUT"), put=_put_streams,
        update=Update("StdOut"), squeue=Column("STDOUT", text=_output),
        show=_stream_line("StdOut", _output_pattern)),
    JobField(asked="open_mode", option=takes("open_mode", variable="SBATCH_OPEN_MODE", never_empty=True),
        read=if_any(_open_mode)),
    JobField("req_switch", option=takes("switches", variable="SBATCH_REQ_SWITCH", never_empty=True), put=_put_switches,
        update=Update("Switc[hes]", put=_change_switches),
        squeue=Column("REQ_SWITCH"), show=line("Switches", text=_switches_part)),
    JobField("wait4switch", update=Update("wait-for-s[witch]", count_from_0),
        squeue=Column("WAIT4SWITCH", write=span)),
    JobField("burst_buffer", option=takes("bb", variable="SBATCH_BURST_BUFFER"), update=Update("B[urstBuffer]"),
        squeue=Column("BURST_BUFFER"), show=only("BurstBuffer")),
    JobField("burst_buffer", option=takes("bbf"), read=_read_burst_buffer),
    JobField("burst_buffer_state", squeue=Column("BURST_BUFFER_STATE"), show=only("BurstBufferState")),
    JobField("container_id", squeue=Column("CONTAINERID", since=Version.V23_11)),
    JobField("cronspec", squeue=Column("CRON_JOB", write=lambda spec: "Yes" if spec else "No"),
        show=line("CronJob", lambda spec: f'Yes CrontabSpec="{spec}"' if spec else None)),
    JobField("bitflags", option=maybe("kill_on_invalid_dep", apart=("yes", "no"), never_empty=True),
        read=_end_for_dependency,
        show=line("KillOInInvalidDependent", _dependency_part)),
    JobField("bitflags", option=flag("spread_job", variable="SBATCH_SPREAD_JOB"), read=always(JobFlag.SPREAD_JOB)),
    JobField("bitflags", option=flag("use_min_nodes", variable="SBATCH_USE_MIN_NODES"),
        read=always(JobFlag.USE_MIN_NODES)),
    JobField(asked="kill_on_node_fail", option=maybe("no_kill", "k", variable="SBATCH_NO_KILL"), read=_goes_on),
    JobField(asked="oom_kill_step", option=maybe("oom_kill_step", variable="SBATCH_OOM_KILL_STEP"), put=_put_oom_kill),
    JobField(asked="wait_all_nodes", option=takes("wait_all_nodes", variable="SBATCH_WAIT_ALL_NODES"),
        read=if_any(lambda word, now_s: {"0": 0, "1": 1}[word])),
    JobField("select_jobinfo", squeue=Column("", "s", lambda wire: "", words="selectjobinfo")),
)  # fmt: skip
CONTAINER = JobField("container", option=takes("container", variable="SBATCH_CONTAINER"),
    squeue=Column("CONTAINER"), show=only("Container"))  # fmt: skip
"""Stands apart, as the last line of `scontrol show job`."""
