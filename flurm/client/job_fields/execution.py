"""Job fields for the command, working directory, standard streams, comments and behaviour flags."""

import re
from collections.abc import Callable
from pathlib import Path

from flurm.client.errors import CommandError
from flurm.client.formatting import format_duration, user_name
from flurm.client.job_fields.environment import add_job_env
from flurm.client.job_fields.parsers import always, parse_duration_min, parse_nonnegative, skip_empty
from flurm.client.job_fields.schema import (
    Column,
    FormatContext,
    JobField,
    Options,
    ShowItem,
    Update,
    UpdateRequest,
    line_if_set,
    new_line,
)
from flurm.client.options import flag, optional_arg, recent, with_arg
from flurm.client.text_files import read_text_file
from flurm.slurm.times import format_full_duration
from protocol.constants import NO_VAL, NO_VAL16, JobFlag, OpenMode
from protocol.messages.job_info import JobInfo
from protocol.messages.job_submit import JobDescription
from protocol.versions import Version

SWITCH_WAIT = "wait_for_switch"
"""A pseudo-option for the `--switches` wait time when it comes from an environment variable."""

_OPEN_MODES = {"a": OpenMode.APPEND, "t": OpenMode.TRUNCATE}


def _parse_open_mode(value: str, now_s: float) -> int:
    """Parse `--open-mode` (append or truncate) by its first letter. Raises ValueError."""
    if (letter := value[0].lower()) not in _OPEN_MODES:
        raise ValueError(value)
    return int(_OPEN_MODES[letter])


def _apply_work_dir(job: JobDescription, options: Options) -> None:
    """Set the job's working directory to `--chdir`, made absolute, or to the current directory."""
    value = options.get("chdir")
    try:
        cwd = str(Path.cwd())
    except OSError as error:
        raise CommandError(f"sbatch: error: getcwd failed: {error.strerror}", 255) from None
    job.work_dir = cwd if not value else value if value.startswith("/") else f"{cwd}/{value}"


def _apply_streams(job: JobDescription, options: Options) -> None:
    """Set the stdin, stdout and stderr paths relative to the working directory. `none` is /dev/null."""
    job.std_in = _resolve_stream_path(options.get("input"), job.work_dir) or "/dev/null"
    job.std_out = _resolve_stream_path(options.get("output"), job.work_dir)
    job.std_err = _resolve_stream_path(options.get("error"), job.work_dir)


def _resolve_stream_path(value: str | None, work_dir: str | None) -> str | None:
    """Return a stdin, stdout or stderr path made absolute under `work_dir`. `none` is /dev/null."""
    if value is not None and value.lower() == "none":
        return "/dev/null"
    return value if value is None or value.startswith("/") else f"{work_dir}/{value}"


def _apply_switches(job: JobDescription, options: Options) -> None:
    """Apply `--switches=COUNT[@TIME]`. The time may also come from its own environment variable."""
    max_switches, _, wait = (options.get("switches") or "").partition("@")
    if max_switches:
        job.req_switch = parse_nonnegative(max_switches, 0)
    if wait := wait or options.get(SWITCH_WAIT) or "":
        job.wait4switch = parse_duration_min(wait, 0) * 60


def _update_switches(change: UpdateRequest, value: str) -> None:
    """Apply `Switches=COUNT[@TIME]` to a `scontrol update job` request."""
    _apply_switches(change.record, {"switches": value})  # type: ignore[arg-type]


def _parse_kill_on_invalid_dep(value: str, now_s: float) -> JobFlag:
    """Return the job flag for `--kill-on-invalid-dep=yes|no`. An empty value means yes."""
    return {"yes": JobFlag.KILL_INV_DEP, "no": JobFlag.NO_KILL_INV_DEP}[value.lower() or "yes"]


def _read_burst_buffer(path: str, now_s: float) -> str:
    """Return the contents of the `--bbf` file."""
    try:
        return read_text_file(path)
    except OSError:
        raise CommandError("sbatch: error: Invalid --bbf specification") from None


def _parse_no_kill(value: str, now_s: float) -> int | None:
    """Return `kill_on_node_fail` for `--no-kill`: 0, or None to keep the default for `off`."""
    return {"": 0, "off": None}[value.lower()]


def _format_stdout(job: JobInfo, view: FormatContext) -> str:
    """Return a job's stdout pattern. Only a non-array job's default has the job ID filled in."""
    is_default = not (job.std_out or job.array_job_id)
    return f"{job.work_dir}/slurm-{job.job_id}.out" if is_default else _output_pattern(job)


def _expand_pattern(path: str, job: JobInfo) -> str:
    """Expand the filename placeholders that the controller leaves to the client."""
    replacements = {
        "A": str(job.array_job_id or job.job_id),
        "a": str(job.array_task_id),
        "j": str(job.job_id),
        "u": user_name(job.user_id, job.user_name),
        "x": job.name or "",
    }
    return re.sub(r"%([Aajux])", lambda match: replacements[match[1]], path)


def _output_pattern(job: JobInfo) -> str:
    """Return the job's unexpanded stdout pattern, or Slurm's default in its working directory."""
    return job.std_out or f"{job.work_dir}/slurm-{'%A_%a' if job.array_job_id else '%j'}.out"


def _stream_line(title: str, path: Callable[[JobInfo], str]) -> ShowItem:
    """Define the `scontrol show job` line for a stream's path, which only batch jobs have."""
    return new_line(title, text=lambda job, view: _expand_pattern(path(job), job) if job.batch_flag else None)


def _comment_line(title: str) -> ShowItem:
    """Define the `scontrol show job` line for a comment field, which is omitted if it is empty."""
    return new_line(title, lambda comment: f"{comment} " if comment else None)


def _format_switches(job: JobInfo, view: FormatContext) -> str | None:
    """Format the job's `--switches` request as `COUNT@WAIT_TIME`, or return None if it has none."""
    return f"{job.req_switch}@{format_full_duration(job.wait4switch)}" if job.req_switch else None


def _format_kill_on_invalid_dep(flags: int) -> str | None:
    """Return `Yes` or `No` for `--kill-on-invalid-dep` from a job's flags, or None if it is unset."""
    if not flags & (JobFlag.KILL_INV_DEP | JobFlag.NO_KILL_INV_DEP):
        return None
    return "Yes" if flags & JobFlag.KILL_INV_DEP else "No"


def _apply_oom_kill_step(job: JobDescription, options: Options) -> None:
    """Apply and export `--oom-kill-step`, which ends a whole step when one task is OOM-killed."""
    if "oom_kill_step" in options:
        job.oom_kill_step = {"0": 0, "1": 1}[options["oom_kill_step"] or "1"]
        add_job_env(job, SLURM_OOM_KILL_STEP=str(job.oom_kill_step))


def _apply_segment(job: JobDescription, options: Options) -> None:
    """Apply `--segment`, which must divide the job's node count unless it is larger. Raises CommandError."""
    if (text := options.get("segment")) is None:
        return
    if not text.isdecimal() or len(text) > 5 or (size := int(text)) >= NO_VAL16:
        raise CommandError("sbatch: error: Invalid --segment specification", 255)
    if 0 < size < job.min_nodes < NO_VAL and job.min_nodes % size:
        raise CommandError(
            f"sbatch: fatal: --segment={size} does not fit the job size ({job.min_nodes}): node count must be evenly "
            "divisible by segment size"
        )
    job.segment_size = size


def _apply_resv_ports(job: JobDescription, options: Options) -> None:
    """Apply the count of `--resv-ports`. Raises CommandError."""
    if not (text := options.get("resv_ports")):
        return
    if not text.isdecimal() or len(text) > 5 or int(text) >= NO_VAL16:
        raise CommandError("sbatch: error: Invalid --resv-ports specification", 255)
    job.resv_port_cnt = int(text)


def _format_segments(job: JobInfo, view: FormatContext) -> str | None:
    """Format a job's segment size and segment flags, or return None if it has no segments."""
    if not job.segment_size:
        return None
    flags = {"SpreadSegments": JobFlag.SPREAD_SEGMENTS, "ConsolidateSegments": JobFlag.CONSOLIDATE_SEGMENTS}
    return " ".join([str(job.segment_size), *(f"{name}=Yes" for name, bit in flags.items() if job.bitflags & bit)])


FIELDS = (
    JobField("command", squeue=Column("COMMAND", "o"), show=new_line("Command")),
    JobField("work_dir", option=with_arg("chdir", "D", "chdir", "workdir"), apply=_apply_work_dir,
        update=Update("Wo[rkDir]"), squeue=Column("WORK_DIR", "Z"), show=new_line("WorkDir")),
    JobField("admin_comment", option=with_arg("admin_comment"), update=Update("AdminC[omment]", sign_separator="="),
        squeue=Column("ADMIN_COMMENT", names="admin_comment"), show=_comment_line("AdminComment")),
    JobField("system_comment", squeue=Column("SYSTEM_COMMENT", names="system_comment"),
        show=_comment_line("SystemComment")),
    JobField("comment", option=with_arg("comment"), update=Update("Com[ment]"),
        squeue=Column("COMMENT", "k"), show=_comment_line("Comment")),
    JobField("extra", option=with_arg("extra"), update=Update("Ext[ra]")),
    JobField("std_err", option=with_arg("error", "e", env_var="SBATCH_ERROR"), apply=_apply_streams,
        update=Update("StdErr"),
        squeue=Column("STDERR", text=lambda job, view: job.std_err or _format_stdout(job, view),
            reads="std_err std_out work_dir array_job_id job_id"),
        show=_stream_line("StdErr", lambda job: job.std_err or _output_pattern(job))),
    JobField("std_in", option=with_arg("input", "i", env_var="SBATCH_INPUT"), apply=_apply_streams,
        update=Update("StdIn"), squeue=Column("STDIN", fmt=lambda path: path or "/dev/null"),
        show=_stream_line("StdIn", lambda job: job.std_in or "/dev/null")),
    JobField("std_out", option=with_arg("output", "o", env_var="SBATCH_OUTPUT"), apply=_apply_streams,
        update=Update("StdOut"), squeue=Column("STDOUT", text=_format_stdout,
            reads="std_out work_dir array_job_id job_id"),
        show=_stream_line("StdOut", _output_pattern)),
    JobField(desc_field="open_mode", option=with_arg("open_mode", env_var="SBATCH_OPEN_MODE", never_empty=True),
        parse=skip_empty(_parse_open_mode)),
    JobField(desc_field="resv_port_cnt", option=recent(optional_arg("resv_ports")), apply=_apply_resv_ports),
    JobField("segment_size", option=with_arg("segment", env_var="SBATCH_SEGMENT_SIZE"), apply=_apply_segment,
        squeue=Column("SEGMENT_SIZE", fmt=lambda size: str(size or "N/A"), min_version=Version.V25_05),
        show=new_line("SegmentSize", text=_format_segments)),
    JobField("bitflags", option=flag("spread_segments", env_var="SBATCH_SPREAD_SEGMENTS"),
        parse=always(JobFlag.SPREAD_SEGMENTS)),
    JobField("bitflags", option=flag("consolidate_segments", env_var="SBATCH_CONSOLIDATE_SEGMENTS"),
        parse=always(JobFlag.CONSOLIDATE_SEGMENTS)),
    JobField("req_switch", option=with_arg("switches", env_var="SBATCH_REQ_SWITCH", never_empty=True),
        apply=_apply_switches, update=Update("Switc[hes]", apply=_update_switches), squeue=Column("REQ_SWITCH"),
        show=new_line("Switches", text=_format_switches)),
    JobField("wait4switch", update=Update("wait-for-s[witch]", parse_nonnegative),
        squeue=Column("WAIT4SWITCH", fmt=format_duration)),
    JobField("burst_buffer", option=with_arg("bb", env_var="SBATCH_BURST_BUFFER"), update=Update("B[urstBuffer]"),
        squeue=Column("BURST_BUFFER"), show=line_if_set("BurstBuffer")),
    JobField("burst_buffer", option=with_arg("bbf"), parse=_read_burst_buffer),
    JobField("burst_buffer_state", squeue=Column("BURST_BUFFER_STATE"), show=line_if_set("BurstBufferState")),
    JobField("container_id", squeue=Column("CONTAINERID", min_version=Version.V23_11)),
    JobField("bitflags", option=recent(flag("stepmgr")), parse=always(JobFlag.STEPMGR_ENABLED)),
    JobField("cronspec", squeue=Column("CRON_JOB", fmt=lambda spec: "Yes" if spec else "No"),
        show=new_line("CronJob", lambda spec: f'Yes CrontabSpec="{spec}"' if spec else None)),
    JobField("bitflags", option=optional_arg("kill_on_invalid_dep", detached_values=("yes", "no"), never_empty=True),
        parse=_parse_kill_on_invalid_dep, show=new_line("KillOInInvalidDependent", _format_kill_on_invalid_dep)),
    JobField("bitflags",
        show=new_line("ExpeditedRequeue", lambda flags: "Yes" if flags & JobFlag.EXPEDITED_REQUEUE else None)),
    JobField("bitflags", option=flag("spread_job", env_var="SBATCH_SPREAD_JOB"), parse=always(JobFlag.SPREAD_JOB)),
    JobField("bitflags", option=flag("use_min_nodes", env_var="SBATCH_USE_MIN_NODES"),
        parse=always(JobFlag.USE_MIN_NODES)),
    JobField(desc_field="kill_on_node_fail", option=optional_arg("no_kill", "k", env_var="SBATCH_NO_KILL"),
        parse=_parse_no_kill),
    JobField(desc_field="oom_kill_step", option=optional_arg("oom_kill_step", env_var="SBATCH_OOM_KILL_STEP"),
        apply=_apply_oom_kill_step),
    JobField(desc_field="wait_all_nodes", option=with_arg("wait_all_nodes", env_var="SBATCH_WAIT_ALL_NODES"),
        parse=skip_empty(lambda word, now_s: {"0": 0, "1": 1}[word])),
    JobField("select_jobinfo", squeue=Column("", "s", lambda wire: "", names="selectjobinfo")),
)  # fmt: skip
CONTAINER = JobField("container", option=with_arg("container", env_var="SBATCH_CONTAINER"),
    squeue=Column("CONTAINER"), show=line_if_set("Container"))  # fmt: skip
"""Defined separately because it is the last line of `scontrol show job`."""
