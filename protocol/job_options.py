"""FLURM's own options of a job: their names, their values and the `#FLURM` lines that set them.

`OPTIONS` declares those for fault tolerance. The command line, the Python API, the web form, `#FLURM` lines and
partition defaults are derived from it. The other tables have no partition defaults.
Slurm's job description has no fields for any of them, so they travel as text in the syntax of a command line.
"""

import contextlib
import io
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from flurm.util.durations import parse_seconds
from protocol import container_images as images
from protocol import job_inputs

DIRECTIVE = "#FLURM"
INPUTS_COMMENT = "Inputs: "
SPANK_PREFIX = "_FLURM_OPTIONS="
"""The start of the `spank_job_env` entry in which clients send the options of their command line."""
STOP_WAITING_FLAG = 1 << 30
"""FLURM's own flag in REQUEST_JOB_REQUEUE: let a requeued job start without word from the nodes that it has lost."""
RETRY_CAUSES = ("exit", "node-failure", "timeout", "oom", "stall")
NOTIFY_EVENTS = ("start", "retry", "idle", "fail", "end")
ALL_DESTINATIONS, NO_DESTINATIONS = "all", "none"
DESTINATION_NAME = "[A-Za-z0-9][A-Za-z0-9_-]{0,31}"
MAX_RETRIES, MAX_FAILURES = 1000, 4_000_000
MAX_DURATION_S = 365 * 86400
MAX_PATH_CHARS = 1024
MAX_TEXT_CHARS = 8192
"""The limit on a script's `#FLURM` lines together, and on the options of a command line."""
MAX_WARNINGS = 5
"""The limit on the ignored lines that one submission reports."""
_CR_LINE_BREAKS = "the script uses \\r for line breaks; convert them to \\n"
_HEADER = r"\s*(?:#.*\s*)*+"
"""The blank lines and comments before a script's first command."""
_NESTED_HEADER = rf"^(?=.*<<).*+\n[ \t]*#!.*{_HEADER}"
"""The header of another script in a here-document."""
_POSSIBLE_DIRECTIVE = (
    r"(?:^|(?<=\r))(?P<indent>(?:[^\S\r\n]|[\u200b\ufeff])*+)"
    rf"(?P<name>{DIRECTIVE}\b|(?i:{DIRECTIVE})(?=[^\w\n]*?[-\u2013\u2014]))"
)
"""A line that is meant as a directive. In lower case it needs a dash, unlike a `flurm` command in a comment."""


class Option(NamedTuple):
    """The declaration of an option."""

    name: str
    field: str
    """The field of `JobOptions` that has the value."""
    parse: Callable[[object], object]
    """Converts text or a TOML value. Raises ValueError with the expected format."""
    metavar: str
    """Empty for a flag, which also has a `--no-` form."""
    example: str
    help: str
    implied: str = ""
    """The value if the option is given without one. If this is empty, it needs a value."""

    @property
    def key(self) -> str:
        """The option's name in Python and in flurm.toml."""
        return self.name.replace("-", "_")


def _count(high: int) -> Callable[[object], int]:
    """Return a parser for whole numbers up to `high`."""

    def parse(value: object) -> int:
        if not re.fullmatch("[0-9]{1,9}", text := str(value)) or int(text) > high:
            raise ValueError(f"expected a whole number from 0 to {high}")
        return int(text)

    return parse


def _duration(unit: str, unit_s: int) -> Callable[[object], int]:
    """Return a parser that converts a duration to seconds, reading a bare number in the given unit."""

    def parse(value: object) -> int:
        try:
            seconds: int | None = parse_seconds(str(value), bare_unit_s=unit_s)
        except ValueError:
            seconds = parse_duration_s(str(value))
        if seconds is None or seconds > MAX_DURATION_S:
            raise ValueError(f"expected {unit}, or a time of up to a year such as 30s, 10m, 2h or 1:30:00")
        return seconds

    return parse


parse_minutes_s = _duration("minutes", 60)


def parse_duration_s(text: str) -> int | None:
    """Convert a duration with units, such as 2h or 1m30s, to seconds. Return None for other text."""
    match = re.fullmatch(r"(?ai)(?:(\d{1,9})d)?(?:(\d{1,9})h)?(?:(\d{1,9})m(?:in)?)?(?:(\d{1,9})s)?", text)
    if not text or match is None:
        return None
    days, hours, minutes, seconds = map(int, match.groups("0"))
    return ((days * 24 + hours) * 60 + minutes) * 60 + seconds


def _causes(value: object) -> tuple[str, ...]:
    """Parse failure causes and exit codes, from a list or comma-separated text."""
    text = ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
    causes = tuple(dict.fromkeys(item.strip().lower() for item in text.split(",")))
    if not all(item in RETRY_CAUSES or (re.fullmatch("[1-9][0-9]{0,2}", item) and int(item) < 256) for item in causes):
        raise ValueError(f"expected a list of {', '.join(RETRY_CAUSES)} and exit codes from 1 to 255")
    return causes


def _destinations(value: object) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(str(value).split(",")))
    if not all(re.fullmatch(DESTINATION_NAME, name) for name in names):
        raise ValueError("expected names of destinations; store a URL or an address with `flurm notify add`")
    if names[1:] and {ALL_DESTINATIONS, NO_DESTINATIONS} & {*names}:
        raise ValueError(f"{ALL_DESTINATIONS} and {NO_DESTINATIONS} cannot be combined with other names")
    return names


def _events(value: object) -> tuple[str, ...]:
    events = tuple(dict.fromkeys(str(value).lower().split(",")))
    if not {*events} <= {*NOTIFY_EVENTS}:
        raise ValueError(f"expected a list of {', '.join(NOTIFY_EVENTS)}")
    return events


def _package_names(value: object) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(str(value).split(",")))
    if not all(re.fullmatch(r"(?a)[^\W_][\w.-]{0,99}", name) for name in names):
        raise ValueError("expected a name from pyproject.toml")
    return names


def _flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError("expected true or false")
    return value


def _path(value: object) -> str:
    if not isinstance(value, str) or not 0 < len(value) <= MAX_PATH_CHARS or not value.isprintable():
        raise ValueError(f"expected a path of at most {MAX_PATH_CHARS} printable characters")
    return value


OPTIONS = (
    Option("retries", "retries", _count(MAX_RETRIES), "N", "3", "Run the job again up to N times if it fails."),
    Option("retry-on", "retry_on", _causes, "LIST", "node-failure,75",
        f"Failures to retry: {', '.join(RETRY_CAUSES)} or exit codes."),
    Option("retry-delay", "retry_delay_s", _duration("seconds", 1), "TIME", "30s",
        "Delay before the first retry, e.g. 30s or 5m. A plain number is seconds."),
    Option("fence", "fence", _flag, "", "",
        "Stop a lost run of the job, so that the next one can start without word from the lost node."),
    Option("stall-timeout", "stall_timeout_s", parse_minutes_s, "TIME", "10m",
        "End a run that writes no output for this long, e.g. 90s or 10m. A plain number is minutes."),
    Option("heartbeat-file", "heartbeat_file", _path, "FILE", "alive-%j",
        "Detect a stall by this file's modification time instead of the output."),
    Option("max-failures", "max_failures", _count(MAX_FAILURES), "N", "10",
        "Cancel the rest of a job array once N tasks have failed."),
    Option("preemptible", "preemptible", _flag, "", "",
        "Run beyond quotas on idle resources, and be requeued when another job needs them."),
)  # fmt: skip
NOTIFY_OPTIONS = (
    Option("notify", "notify", _destinations, "NAMES", "slack",
        "Report on the job to your destinations (see `flurm notify`), or only to the named ones.", ALL_DESTINATIONS),
    Option("notify-on", "notify_on", _events, "LIST", "fail,idle",
        f"Events to report: {', '.join(NOTIFY_EVENTS)} (default: all)."),
)  # fmt: skip
INPUT_OPTIONS = (
    Option("data", "data", job_inputs.parse_data_option, "NAME[:TARGET]", "corpus",
        "Show this data set (see `flurm data`) read-only at TARGET, or else at NAME. Implies --sync. May be repeated."),
    Option("from", "from_jobs", job_inputs.parse_from_option, "JOB:PATH[:TARGET]", "7:tokens",
        "Wait for JOB to succeed, and copy its PATH to TARGET, or else to the same place. Each task of an array goes "
        "under its number there. Implies --sync. May be repeated."),
    Option("now", "now", _flag, "", "", "Let --from take the files of a job that has ended without success."),
)  # fmt: skip
CONTINUES = Option("continues", "continues", job_inputs.parse_continuation, "IDS", "18,12", "")
"""The option that `flurm continue` adds. It is not for users. A controller that would ignore it refuses it instead."""
IMAGE_OPTIONS = (
    Option("container-image", "container_image", images.parse_image, "IMAGE", "pytorch/pytorch:latest",
        "Run in this container image: a name in a registry, or an archive or SIF file on the node."),
    Option("container-mounts", "container_mounts", images.parse_mounts, "LIST", "/data:/data:ro",
        "Directories of the node to mount in the container, as SOURCE:TARGET[:ro],..."),
    Option("container-workdir", "container_workdir", images.parse_workdir, "DIR", "/workspace",
        "Working directory in the container (default: the job's)."),
    Option("container-env", "container_env", images.parse_variable_names, "NAMES", "PATH",
        "Variables whose value in the job overrides the image's."),
    Option("container-name", "container_name", images.parse_name, "NAME", "dev",
        "Keep the container's files on the node under this name, or use those that it has kept."),
    Option("container-mount-home", "container_mount_home", _flag, "", "", "Mount your home in the container."),
    Option("container-remap-root", "container_remap_root", _flag, "", "",
        "Appear as root in the container, without gaining any rights on the node."),
    Option("container-pull", "container_pull", _flag, "", "", "Pull the image again, even if the node has it."),
)  # fmt: skip
UV_OPTIONS = (
    Option("extra", "extras", _package_names, "NAME", "gpu",
        "Install this extra of the uv project. Implies --sync. May be repeated. Under a slurm.conf, the option has "
        "Slurm's meaning, except in a #FLURM line."),
    Option("all-extras", "all_extras", _flag, "", "", "Install all extras of the uv project."),
    Option("group", "groups", _package_names, "NAME", "train",
        "Install this dependency group of the uv project. Implies --sync. May be repeated."),
    Option("dev", "dev", _flag, "", "", "Install the dev group of the uv project, as is uv's default, or not."),
)  # fmt: skip
_ALL_OPTIONS = (*OPTIONS, *NOTIFY_OPTIONS, *INPUT_OPTIONS, *IMAGE_OPTIONS, *UV_OPTIONS, CONTINUES)
BY_ARGUMENT = {f"--{option.name}": option for option in _ALL_OPTIONS}
BY_ARGUMENT |= {f"--no-{option.name}": option for option in _ALL_OPTIONS if not option.metavar}


class JobOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed values of a job's options. None or an empty tuple means that an option was not given."""

    retries: int | None = None
    retry_on: tuple[str, ...] | None = None
    retry_delay_s: int | None = None
    fence: bool | None = None
    stall_timeout_s: int | None = None
    heartbeat_file: str | None = None
    max_failures: int | None = None
    preemptible: bool | None = None

    notify: tuple[str, ...] | None = None
    notify_on: tuple[str, ...] | None = None

    data: tuple[job_inputs.DataRef, ...] = ()
    from_jobs: tuple[job_inputs.JobPath, ...] = ()
    now: bool | None = None
    continues: job_inputs.Continuation | None = None

    container_image: str | None = None
    container_mounts: str | None = None
    container_workdir: str | None = None
    container_env: str | None = None
    container_name: str | None = None
    container_mount_home: bool | None = None
    container_remap_root: bool | None = None
    container_pull: bool | None = None

    extras: tuple[str, ...] = ()
    all_extras: bool | None = None
    groups: tuple[str, ...] = ()
    dev: bool | None = None

    def uv_arguments(self) -> tuple[str, ...]:
        """Return the arguments with which uv selects the job's packages."""
        return (
            *(["--all-extras"] if self.all_extras else []),
            *(f"--extra={name}" for name in self.extras),
            *(f"--group={name}" for name in self.groups),
            *([] if self.dev is None else ["--dev" if self.dev else "--no-dev"]),
        )

    @property
    def container(self) -> str | None:
        """The image, or else the name of the kept container."""
        return self.container_name if self.container_image is None else self.container_image

    def given(self, among: Iterable[Option] = _ALL_OPTIONS) -> dict[str, Any]:
        """Return the values of the options that were given, by field."""
        if self is NO_OPTIONS:  # Most jobs, and the controller asks several times for each.
            return {}
        return {option.field: value for option in among if (value := getattr(self, option.field)) not in (None, ())}

    def merge(self, later: JobOptions) -> JobOptions:
        """Return the values of both. The later value of an option wins, but those that may be repeated accumulate."""
        if self is NO_OPTIONS:
            return later
        return replace(
            replace(self, **later.given()),
            data=_merge_data(self.data, later.data),
            from_jobs=_join(self.from_jobs, later.from_jobs),
            container_mounts=_merge_lists(self.container_mounts, later.container_mounts),
            container_env=_merge_lists(self.container_env, later.container_env),
            extras=_join(self.extras, later.extras),
            groups=_join(self.groups, later.groups),
        )

    def override(self, later: JobOptions) -> JobOptions:
        """Merge the options of another source. Its extras and groups replace these, with which they may conflict."""
        earlier = replace(self, extras=(), all_extras=None) if later.extras or later.all_extras else self
        return (replace(earlier, groups=()) if later.groups else earlier).merge(later)


NO_OPTIONS = JobOptions()


def _join[T](earlier: tuple[T, ...], later: tuple[T, ...]) -> tuple[T, ...]:
    return tuple(dict.fromkeys((*earlier, *later))) if earlier and later else earlier or later


def _merge_lists(earlier: str | None, later: str | None) -> str | None:
    if earlier is None or later is None:
        return earlier if later is None else later
    return ",".join(dict.fromkeys(f"{earlier},{later}".split(",")))


def _merge_data(
    earlier: tuple[job_inputs.DataRef, ...], later: tuple[job_inputs.DataRef, ...]
) -> tuple[job_inputs.DataRef, ...]:
    merged = _join(earlier, later)
    for ref in later:  # A version that is named replaces, or is replaced by, another of its data set.
        replaced = [
            each for each in earlier if (each.name, each.place) == (ref.name, ref.place) and (each.number or ref.number)
        ]
        merged = tuple(each for each in merged if each == ref or each not in replaced)
    return merged


def parse_arguments(text: str) -> JobOptions:
    """Parse options in shell syntax. Repeated options combine as in `JobOptions.merge`. Raises ValueError."""
    if len(text) > MAX_TEXT_CHARS:
        raise ValueError(f"the options are longer than {MAX_TEXT_CHARS} characters")
    try:
        return _parse_words(_split_words(text))
    except ValueError:
        # As on #SBATCH lines, a comment may follow a value without a blank, provided that it hides no option.
        options, mark, comment = text.partition("#")
        if not mark or "--" in comment or re.search(r"--container-image[= ]\S*$", options):  # REGISTRY#IMAGE
            raise
        return _parse_words(_split_words(options))


def _parse_words(words: list[str]) -> JobOptions:
    values = NO_OPTIONS
    while words:
        name, has_value, value = words.pop(0).partition("=")
        if (option := BY_ARGUMENT.get(name)) is None:
            known = ", ".join(each for each, declared in BY_ARGUMENT.items() if declared is not CONTINUES)
            raise ValueError(f"unknown option {name[:60]!r}; the options are {known}")
        if not option.metavar:
            if has_value:
                raise ValueError(f"{name} takes no value; use --{option.name} or --no-{option.name}")
            values = values.merge(_only(option, name == f"--{option.name}"))
            continue
        if not has_value and words and not words[0].startswith("--"):
            value = words.pop(0)
        elif not has_value and not (value := option.implied):
            raise ValueError(f"{name} needs a value, as in {name}={option.example}")
        try:
            values = values.merge(_only(option, option.parse(value)))
        except ValueError as error:
            shown = "" if option.field == "notify" else f" {value[:60]!r}"  # It may be a secret URL.
            raise ValueError(f"invalid value{shown} for {name}: {error}") from None
    return values


def _only(option: Option, value: Any) -> JobOptions:
    return JobOptions(**{option.field: value})


def _split_words(text: str) -> list[str]:
    """Split text at blanks as a shell does: a `#` starts a comment only at the beginning of a word."""
    stream, words = io.StringIO(text), []
    lexer = shlex.shlex(stream, posix=True)
    lexer.whitespace_split, lexer.commenters = True, ""
    try:
        while not text[stream.tell() :].lstrip().startswith("#") and (word := lexer.get_token()) is not None:
            words.append(word)
    except ValueError:
        raise ValueError("unmatched quote or trailing backslash") from None
    return words


def format_arguments(values: Mapping[str, Any]) -> str:
    """Format the values that are not None, by field of `JobOptions`, as the text that `parse_arguments` reads."""
    words = []
    for option in _ALL_OPTIONS:
        if isinstance(value := values.get(option.field), bool):
            words.append(f"--{'' if value else 'no-'}{option.name}")
        elif value is not None:
            text = ",".join(map(str, value)) if isinstance(value, tuple) else str(value)
            words.append(f"--{option.name}={shlex.quote(text)}{'s' if option.field.endswith('_s') else ''}")
    return " ".join(words)


def requested_options(script: str | None, spank_job_env: Iterable[str | None]) -> JobOptions:
    """Return the options of a job's script, overridden by those of its command line. Raises ValueError."""
    values = parse_directives(script or "")
    for entry in spank_job_env:
        if entry and entry.startswith(SPANK_PREFIX):
            return values.override(parse_arguments(entry.removeprefix(SPANK_PREFIX)))
    return values


def reported_options(system_comment: str | None) -> str | None:
    """Return a job's effective options, which the controller reports as a `#FLURM` line in its SystemComment."""
    line = (system_comment or "").partition("\n")[0]
    return line.removeprefix(f"{DIRECTIVE} ") if line.startswith(f"{DIRECTIVE} ") else None


def reported_fault_tolerance(system_comment: str | None) -> JobOptions:
    """Parse `reported_options`, without what a later release or an operator has added to the line."""
    values = NO_OPTIONS
    with contextlib.suppress(ValueError):
        for word in _split_words(reported_options(system_comment) or ""):
            values = values.merge(_parse_words([word]))
    return values


def reported_inputs(system_comment: str | None) -> JobOptions:
    """Return a job's --data, with owners and versions, and its --from, which are a line of its SystemComment."""
    lines = (line for line in (system_comment or "").split("\n") if line.startswith(INPUTS_COMMENT))
    try:
        return _parse_words(_split_words(next(lines, "").removeprefix(INPUTS_COMMENT)))
    except ValueError:  # An operator can change the comment.
        return NO_OPTIONS


def parse_directives(script: str) -> JobOptions:
    """Parse the `#FLURM` lines before a script's first command. Raises a ValueError that names the line."""
    values = NO_OPTIONS
    if DIRECTIVE not in script:
        return values
    if _has_cr_line_breaks(script):
        raise ValueError(f"cannot read the {DIRECTIVE} lines: {_CR_LINE_BREAKS}")
    size = 0
    for line in directive_lines(script[: _header_end(script)]):
        try:
            if (size := size + len(line[0])) > MAX_TEXT_CHARS:
                raise ValueError(f"the {DIRECTIVE} lines are longer than {MAX_TEXT_CHARS} characters")
            values = values.merge(parse_arguments(line[1]))
        except ValueError as error:
            raise ValueError(f"{DIRECTIVE} on line {line_number(line)} of the script: {error}") from None
    return values


_ANY_CASE_DIRECTIVE = re.compile(f"#(?i:{DIRECTIVE[1:]})")


def script_warnings(script: str) -> list[str]:
    """Return a warning for each line that looks like a `#FLURM` line but that `parse_directives` ignores."""
    if _has_cr_line_breaks(script):
        return [f"warning: {_CR_LINE_BREAKS}"]
    if not _ANY_CASE_DIRECTIVE.search(script):  # Much faster than the search below.
        return []
    header_end = _header_end(script)
    lines = (line for line in re.finditer(f"(?m){_POSSIBLE_DIRECTIVE}|{_NESTED_HEADER}", script) if line["name"])
    ignored = ((line, advice) for line in lines if (advice := _placement_advice(line, header_end)))
    return [
        f"warning: {line['name']} on line {line_number(line)} of the script is ignored; {advice}"
        for line, advice in islice(ignored, MAX_WARNINGS)
    ]


def _placement_advice(line: re.Match[str], header_end: int) -> str:
    """Return the changes that would make a line a directive, or "" if it is one."""
    changes = {
        f"write {DIRECTIVE} in capitals": line["name"] != DIRECTIVE,
        "start it in the first column": bool(line["indent"]),
        "replace the \\r before it with \\n": line.string.endswith("\r", 0, line.start()),
        "move it above the first command": line.start() > header_end,
    }
    return " and ".join(text for text, is_needed in changes.items() if is_needed)


def _header_end(script: str) -> int:
    header = re.match(_HEADER, script)
    return header.end() if header else 0


def _has_cr_line_breaks(script: str) -> bool:
    """Return whether the first line ends with a lone CR. Slurm's sbatch rejects only CR LF."""
    return "\r" in script.partition("\n")[0].rstrip()


def directive_lines(text: str) -> Iterator[re.Match[str]]:
    """Find the `#FLURM` lines of a text. A comment such as `#FLURM_CONF=...` is not one."""
    # A pattern that starts with a literal is searched much faster than one that starts with ^.
    return re.finditer(rf"(?m){DIRECTIVE}(?<=^{DIRECTIVE})\b(.*)", text)


def line_number(match: re.Match[str]) -> int:
    """Return the number of the line on which a match starts, counted from 1."""
    return match.string.count("\n", 0, match.start()) + 1
