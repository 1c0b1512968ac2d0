"""The comma-separated lists in Slurm's messages and tables."""


def split_commas(text: str | None) -> tuple[str, ...]:
    """Split a comma-separated list, dropping empty items. None gives an empty tuple."""
    return tuple(filter(None, (text or "").split(",")))
