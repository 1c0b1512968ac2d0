"""Round-trip checks that decode and re-encode recorded messages, counted by version and message.

A message is exact, differs, failed (it cannot be decoded or encoded) or unchecked (its kind, version or type is
unknown). `stream` data, which the recorder did not split into messages, is counted separately as raw.
"""

from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import msgspec

from flurm.client.wire.recordings import RecordingError, RecordingItem, read_messages
from protocol import versions
from protocol.recorded_messages import RoundTripResult, check_round_trip

VERDICTS = ("exact", "differs", "failed", "unchecked")


class RoundTripProblem(msgspec.Struct, frozen=True):
    """A recorded Slurm message that did not decode and re-encode exactly, or an unreadable recording.

    `verdict` is "differs", "failed" or "unchecked". `offset` is relative to the message start.
    """

    file: str
    frame: int
    message: str
    version: str
    verdict: str
    offset: int | None
    field: str
    reason: str
    step: str = ""

    def text(self) -> str:
        """Format the problem as one readable line."""
        location = f"{self.file} frame {self.frame}{f' ({self.step})' if self.step else ''}"
        position = "" if self.offset is None or self.verdict != "differs" else f" at byte {self.offset}"
        field = f", field {self.field}" if self.field else ""
        return f"{location}: {self.message} {self.version} {self.verdict}{position}{field}: {self.reason}"


class RoundTripReport:
    """The counts and problems from decoding and re-encoding recorded Slurm messages."""

    def __init__(self) -> None:
        """Start an empty report.

        `counts` tallies the outcomes per (version, message name), and `raw` the recorded stream segments that were not
        split into messages.
        """
        self.counts: dict[tuple[str, str], Counter[str]] = {}
        self.raw = 0
        self.problems: list[RoundTripProblem] = []

    def add(self, item: RecordingItem, result: RoundTripResult) -> None:
        """Count the outcome of decoding and re-encoding one message, and list it unless it was exact."""
        name = result.name if result.verdict != "unchecked" or result.name != item.kind else item.name or result.name
        version = versions.name(result.version) if result.version else "-"
        self.counts.setdefault((version, name), Counter())[result.verdict] += 1
        if result.verdict != "exact":
            self.problems.append(
                RoundTripProblem(
                    item.path, item.number, name, version, result.verdict, result.offset, result.field, result.reason,
                    item.step,
                )
            )  # fmt: skip

    def add_file_error(self, path: Path, error: Exception) -> None:
        """Record a file that could not be read or split into messages."""
        self.problems.append(RoundTripProblem(str(path), 0, "file", "-", "failed", None, "", str(error)))

    @property
    def totals(self) -> dict[str, int]:
        """The number of messages in all (`frames`) and per outcome: exact, differs, failed, unchecked.

        `raw` counts the stream segments that were not split into messages, which `frames` does not include.
        """
        sums: Counter[str] = sum(self.counts.values(), Counter())
        return {"frames": sums.total(), **{verdict: sums[verdict] for verdict in VERDICTS}, "raw": self.raw}

    @property
    def is_ok(self) -> bool:
        """Whether no problems were found."""
        return not self.problems


def check_files(paths: Iterable[Path]) -> RoundTripReport:
    """Decode and re-encode every Slurm message in the given traffic recordings, and report on it."""
    report = RoundTripReport()
    for path in paths:
        try:
            for item in read_messages(path):
                if item.kind == "stream":
                    report.raw += 1
                else:
                    report.add(item, check_round_trip(item.kind, item.data, item.version))
        except (RecordingError, OSError) as error:
            report.add_file_error(path, error)
    return report
