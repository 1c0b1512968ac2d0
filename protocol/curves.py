"""The messages in which a node returns the curves in jobs' `metrics.jsonl`, and their TensorBoard event files."""

from typing import Annotated

import msgspec

from protocol.job_files import DIRECTORY_NAME
from protocol.request import Request

FILE_NAME, FINAL_FILE_NAME = "metrics.jsonl", "metrics.json"
MAX_DIRECTORIES, MAX_VALUES, MAX_CURVES, MAX_BUCKETS, MAX_EVENT_FILES = 250, 200, 50, 256, 1000

Value = str | int | float | bool | None
_DirectoryName = Annotated[str, msgspec.Meta(pattern=rf"^{DIRECTORY_NAME}\Z")]
_Path = Annotated[str, msgspec.Meta(max_length=4096)]


def is_event_file(name: str) -> bool:
    """Return whether TensorBoard reads a file of this name."""
    return "tfevents" in name


class Bucket(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Consecutive points of a curve, as their mean position and the mean and extremes of their values."""

    count: int
    x: float
    mean: float
    low: float
    high: float


class StepCounter(msgspec.Struct):
    """The state of `protocol.curve_steps` for one curve. A point's position is its step plus `offset`."""

    step: float
    epoch: float | None
    offset: float = 0
    points_since_rewind: int = 0
    epoch_offsets: list[tuple[float, float]] = []
    """The epochs in which the steps began again, and their offsets."""
    longest_pass: float = 0
    """Without epochs, the highest step before the steps last began again."""
    pass_start: tuple[float, float] = (0, 0)
    """The step and the value with which they did."""


class Curve(msgspec.Struct, omit_defaults=True):
    """The finite values of one metric, without abandoned steps. All buckets but the last have `stride` points."""

    axis: str
    """The key that gives each point's position, or "" for the number of its line."""
    buckets: list[Bucket] = []
    stride: int = 1
    first: tuple[float, float] = (0, 0)
    last: tuple[float, float] = (0, 0)
    not_finite: int = 0
    """The number of values that are NaN or infinite."""
    counter: StepCounter | None = None
    """Only the reader of the file has this."""


class Curves(msgspec.Struct, omit_defaults=True):
    """The last value of each metric in a file and the curves of the numeric ones, or the error, as in `JobFile`."""

    values: dict[str, Value] = {}
    curves: dict[str, Curve] = {}
    lines: int = 0
    invalid_lines: int = 0
    has_more_names: bool = False
    """Whether metrics beyond `MAX_VALUES` or `MAX_CURVES` were left out."""
    is_complete: bool = True
    """Whether the node has read up to the file's end. Until then, only metrics near that end have a value."""
    mtime_ns: int = 0
    error: int = 0


class ReadCurves(msgspec.Struct, Request[list[Curves]]):
    """A request for the file `path` in each directory. The reply covers as many of the first ones as fit."""

    directory_names: Annotated[list[_DirectoryName], msgspec.Meta(max_length=MAX_DIRECTORIES)]
    path: _Path
    max_buckets: Annotated[int, msgspec.Meta(ge=0, le=MAX_BUCKETS)] = 0
    """The resolution of the curves, or 0 for only the last values."""
    work_s: Annotated[float, msgspec.Meta(ge=0, le=2)] = 1
    """How long the node may read long files. It continues there for the next request."""
    max_curves: Annotated[int, msgspec.Meta(ge=0, le=MAX_CURVES)] = MAX_CURVES
    only: _Path = ""
    """The name of the only curve that is needed."""


class EventPiece(msgspec.Struct):
    """The bytes of an event file from the offset that the request named. `path` is relative to the job's directory."""

    path: str
    data: bytes


class EventPieces(msgspec.Struct, omit_defaults=True):
    """The new parts of a job's event files."""

    pieces: list[EventPiece] = []
    has_more: bool = False
    is_search_cut: bool = False
    """Whether the directory has too many files to find all event files."""


class ReadEvents(msgspec.Struct, Request[EventPieces]):
    """A request for what a directory's event files have beyond the `sizes` that the caller knows, by path."""

    directory_name: _DirectoryName
    sizes: Annotated[
        dict[_Path, Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]], msgspec.Meta(max_length=MAX_EVENT_FILES)
    ]
