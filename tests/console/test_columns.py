"""Tables of `flurm nodes list` and its kin."""

from flurm.cli.common import columns


def test_a_reason_of_several_lines_stays_in_its_row():
    assert columns([{"reason": "disk\nfull"}]) == "REASON\ndisk?full"
