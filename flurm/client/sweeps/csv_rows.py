"""The rows of a sweep from a CSV file, as people and spreadsheets write it.

The command says which columns it needs. The header is the first row that has them, and the separator is the one that
splits that row into them, so neither is guessed. What precedes the header is a title.
"""

import csv
import io
import re
import unicodedata
from collections.abc import Collection, Iterator
from pathlib import Path

from flurm.client.errors import CommandError
from flurm.client.sweeps.parameters import Axis, Sweep, is_option

MAX_FILE_BYTES, MAX_TITLE_LINES = 16 << 20, 20
_SEPARATORS = ",;\t|"
_SPREADSHEET_ERRORS = ("#DIV/0!", "#N/A", "#NAME?", "#NUM!", "#REF!", "#VALUE!")
_NUMBER = re.compile(r"[-+]?[0-9.]+([eE][-+]?[0-9]+)?")
_DECIMAL_COMMA = re.compile(r"[-+]?[0-9.]*,[0-9]+([eE][-+]?[0-9]+)?")
_Row = tuple[int, list[str]]


def read_axis(path: Path, needed: Collection[str]) -> Axis:
    """Read a file that has the columns `needed`. Raises CommandError."""
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise CommandError(f"{path} is larger than {MAX_FILE_BYTES >> 20} MiB")
        return _parse(io.StringIO(data.decode("utf-8-sig"), newline=None).readlines(), needed)
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}") from None
    except UnicodeError:
        raise CommandError(f'{path} is not UTF-8 text; save it as "CSV UTF-8"') from None
    except ValueError as error:
        raise CommandError(f"{path}: {error}") from None


def _parse(lines: list[str], needed: Collection[str]) -> Axis:
    start, separator = _find_header(lines, needed)
    (_, written), *rows = _split(lines, start, separator)
    header = _spell_as_needed(written, needed)
    columns = [position for position, name in enumerate(header) if name]
    rows = [(line, cells) for line, cells in rows if cells != written]  # Files may have been concatenated.
    values, empty_lines = [], dict[str, int]()
    for line, cells in _without_filler(rows, len(written)):
        if len(cells) <= columns[-1] or any(cell for n, cell in enumerate(cells) if n not in columns):
            raise ValueError(f"line {line} does not have one value for each of the {len(columns)} names in the header")
        for name, cell in zip(header, cells, strict=False):
            if name in needed:
                _check_value(line, name, cell, separator)
            if name in needed and not cell:
                empty_lines.setdefault(name, line)
        values.append([_with_ascii_digits(cells[position]) for position in columns])
    axis = Axis([header[position] for position in columns], values)
    for name, line in empty_lines.items():
        if name not in Sweep([axis]).flags:
            raise ValueError(f"line {line} has no value for {name}")
    return axis


def _without_filler(rows: list[_Row], width: int) -> list[_Row]:
    """Leave out the empty rows that only space out a file. Among flags, an empty row is the task without any."""
    values = [cell for _, cells in rows for cell in cells if cell]
    if not (values and all(map(is_option, values))):
        # No program writes `""` alone on a line as a spacer, so that is a missing value.
        return [(line, cells) for line, cells in rows if any(cells) or len(cells) == width == 1]
    # With one column, a spreadsheet saves an empty cell as a blank line, and an editor leaves those too.
    if width == 1 and (blank := next((line for line, cells in rows if not cells), None)):
        raise ValueError(f'line {blank} is blank; write "" there for a task without a flag, or delete the line')
    if repeated := [line for line, cells in rows if cells and not any(cells)][1:]:
        raise ValueError(f"line {repeated[0]} is a second task without any flag; delete the line")
    return [(line, cells) for line, cells in rows if cells]


def _spell_as_needed(cells: list[str], needed: Collection[str]) -> list[str]:
    """Return a header in which `LR` is `lr` if the command has that, unless the header has both."""
    spellings = {name.casefold(): name for name in needed if name not in cells}
    return [cell if cell in needed else spellings.get(cell.casefold(), cell) for cell in cells]


def _check_value(line: int, name: str, cell: str, separator: str) -> None:
    if cell in _SPREADSHEET_ERRORS:
        raise ValueError(f"line {line} has the spreadsheet error {cell} in place of a value for {name}")
    if separator == ";" and _DECIMAL_COMMA.fullmatch(cell):
        raise ValueError(
            f"line {line}: {cell} may have a decimal comma; write numbers with a point, or separate columns with commas"
        )


def _with_ascii_digits(cell: str) -> str:
    """Convert a number in full-width digits or with a typographic minus, which programs do not read."""
    if cell.isascii():
        return cell
    plain = unicodedata.normalize("NFKC", cell).replace("\N{MINUS SIGN}", "-")
    return (
        plain if _NUMBER.fullmatch(plain) and sum(map(str.isdecimal, cell)) == sum(map(str.isdecimal, plain)) else cell
    )


def _find_header(lines: list[str], needed: Collection[str]) -> tuple[int, str]:
    """Return the index of the header's line, and the separator."""
    if not needed:
        raise ValueError("the command uses none of its columns; write {NAME}, without spaces, where a value belongs")
    for start, line in enumerate(lines[:MAX_TITLE_LINES]):
        for separator in _SEPARATORS:
            cells = next(csv.reader([line[: csv.field_size_limit()]], delimiter=separator, skipinitialspace=True), [])
            if {*needed} <= {*_spell_as_needed([cell.strip() for cell in cells], needed)}:
                return start, separator
    first = next((line.strip() for line in lines if line.strip()), "")
    raise ValueError(
        f"no header has the columns that the command uses ({', '.join(needed)}); the file begins with {first[:80]!r}"
    )


def _split(lines: list[str], start: int, separator: str) -> Iterator[_Row]:
    """Yield the line number and cells of each row. A blank line has no cells."""
    reader = csv.reader(lines[start:], delimiter=separator, skipinitialspace=True, strict=True)
    try:
        for row in reader:
            is_blank = len(row) < 2 and not lines[start + reader.line_num - 1].strip()
            yield start + reader.line_num, [] if is_blank else [cell.strip() for cell in row]
    except csv.Error as error:
        raise ValueError(f"line {start + reader.line_num}: {error}; check its quotes") from None
