"""Tables printed by `flurm nodes list` and similar commands."""

from flurm.cli.common import format_table


def test_multiline_reason_stays_in_one_row():
    assert format_table([{"reason": "disk\nfull"}]) == "REASON\ndisk?full"
