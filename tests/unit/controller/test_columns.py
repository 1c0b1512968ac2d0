"""Tabular output of `flurm` commands."""

from flurm.cli.common import format_table


def test_columns_are_aligned_and_missing_values_are_dashes():
    rows = [{"node": "n1", "used_cpus": 0}, {"node": "another", "reason": None}, {"node": "n3", "reason": "bad disk"}]
    assert format_table(rows).splitlines() == [
        "NODE     USED CPUS  REASON",
        "n1       0          -",
        "another  -          -",
        "n3       -          bad disk",
    ]
    assert format_table([]) == ""
