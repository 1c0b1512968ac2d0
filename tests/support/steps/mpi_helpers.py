"""Helpers that `integration/steps/test_mpi.py` shares with other test modules."""

from pathlib import Path

SUMS = "0 n1 6\n1 n1 6\n2 n2 6\n3 n2 6\n"


def build_mpi_program(site, library):
    site.check_output(f"mpicc.{library} -o sum {(Path(__file__).parents[2] / 'support/steps/sum.c')}")
