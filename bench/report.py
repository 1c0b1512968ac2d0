"""The benchmark report: results for Slurm and FLURM, their ratio, and whether each budget is met."""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass, field

SLURM_LABEL, FLURM_LABEL = "slurmctld", "flurm"


@dataclass(frozen=True)
class Budget:
    """A performance target for FLURM.

    `text` is shown in the table, and `is_met` takes FLURM's and Slurm's values. A `relative` budget can only be checked
    if Slurm was measured.
    """

    text: str
    is_met: Callable[[float, float | None], bool]
    relative: bool = True


def at_most(limit: float, unit: str) -> Budget:
    """Return a performance target that requires FLURM's value to be below an absolute limit."""
    return Budget(f"< {limit:g} {unit}", lambda flurm, slurm: flurm < limit, relative=False)


def at_least_times(factor: float) -> Budget:
    """Return a performance target that requires FLURM's value to be at least `factor` times Slurm's."""
    return Budget(f"{factor:g} x", lambda flurm, slurm: slurm is not None and flurm >= factor * slurm)


ABOVE_SLURM = Budget("ahead", lambda flurm, slurm: slurm is not None and flurm > slurm)
AT_MOST_HALF_SLURM = Budget("half", lambda flurm, slurm: slurm is not None and flurm <= slurm / 2)
AT_MOST_SLURM = Budget("no more", lambda flurm, slurm: slurm is not None and flurm <= slurm)


@dataclass(frozen=True)
class ReportRow:
    """One metric for Slurm and FLURM. A value is None if it was not measured."""

    label: str
    unit: str
    slurm: float | None
    flurm: float | None
    budget: Budget | None = None

    @property
    def ratio(self) -> float | None:
        """FLURM's value divided by Slurm's, or None if that is undefined."""
        return self.flurm / self.slurm if self.flurm is not None and self.slurm else None

    @property
    def verdict(self) -> str:
        """Whether the performance target was `met` or `missed`, or "" if it or a needed value is absent."""
        if self.budget is None or self.flurm is None or (self.slurm is None and self.budget.relative):
            return ""
        return "met" if self.budget.is_met(self.flurm, self.slurm) else "missed"


@dataclass
class BenchReport:
    """The results of one benchmark run of FLURM and slurmctld, with the host and any failures."""

    host: str
    versions: list[str] = field(default_factory=list)
    syncs_per_second: list[float] = field(default_factory=list)
    rows: list[ReportRow] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def format_table(self) -> str:
        """Return the report as a text table."""
        syncs = " to ".join(f"{rate:.0f}" for rate in (min(self.syncs_per_second), max(self.syncs_per_second)))
        header = [" / ".join(self.versions), self.host, f"raw disk sync rate during the run: {syncs} fdatasync/s"]
        failures = [f"not measured: {failure}" for failure in self.failures]
        return "\n".join([*header, "", *format_rows(self.rows), *([""] if failures else []), *failures])

    def to_json(self) -> str:
        """Return the report as JSON."""
        return json.dumps(asdict(self) | {"rows": rows_to_dicts(self.rows)}, indent=2)


def format_rows(rows: list[ReportRow], slurm_label: str = SLURM_LABEL, flurm_label: str = FLURM_LABEL) -> list[str]:
    """Return the rows as aligned table lines, with the given headers for the two value columns."""
    headers = ("", slurm_label, flurm_label, "ratio", "budget", "")
    return align_columns([headers, *(_format_cells(row) for row in rows)], left_aligned=(0, 4, 5))


def rows_to_dicts(
    rows: list[ReportRow], slurm_label: str = SLURM_LABEL, flurm_label: str = FLURM_LABEL
) -> list[dict[str, object]]:
    """Return the rows as dictionaries for JSON output, with the given keys for the two values."""
    return [
        {
            "what": row.label,
            "unit": row.unit,
            slurm_label: row.slurm,
            flurm_label: row.flurm,
            "ratio": row.ratio,
            "budget": row.budget.text if row.budget else None,
            "verdict": row.verdict or None,
        }
        for row in rows
    ]


def _format_cells(row: ReportRow) -> tuple[str, ...]:
    """Format a metric's label, Slurm and FLURM values, ratio, target and outcome as table cells."""
    ratio = "" if row.ratio is None else f"{row.ratio:.2f}"
    budget = row.budget.text if row.budget else ""
    return (row.label, format_value(row.slurm, row.unit), format_value(row.flurm, row.unit), ratio, budget, row.verdict)


def format_value(value: float | None, unit: str) -> str:
    """Format a value with its unit for a table, or return "-" for None."""
    if value is None:
        return "-"
    return f"{value:,.0f} {unit}" if value >= 100 else f"{value:.3g} {unit}"


def align_columns(lines: list[tuple[str, ...]], left_aligned: tuple[int, ...]) -> list[str]:
    """Join rows of cells into aligned lines. Columns are right-aligned unless in `left_aligned`."""
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return ["  ".join(_pad_cells(line, widths, left_aligned)).rstrip() for line in lines]


def _pad_cells(line: tuple[str, ...], widths: list[int], left_aligned: tuple[int, ...]) -> list[str]:
    """Pad each cell to its column's width, right-aligned unless its index is in `left_aligned`."""
    return [
        cell.ljust(width) if column in left_aligned else cell.rjust(width)
        for column, (cell, width) in enumerate(zip(line, widths, strict=True))
    ]
