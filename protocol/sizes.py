"""Sizes as FLURM's own commands, pages and messages show them."""


def format_size(size: float) -> str:
    """Format a number of bytes, as in "512 MiB" or "1.5 GiB"."""
    for power, unit in ((5, "PiB"), (4, "TiB"), (3, "GiB"), (2, "MiB"), (1, "KiB")):
        if (count := size / 1024**power) >= 1:
            return f"{count:,.{int(count < 100)}f}".removesuffix(".0") + f" {unit}"
    return f"{size:.0f} bytes"
