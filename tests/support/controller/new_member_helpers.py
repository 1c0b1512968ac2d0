"""Helpers that `integration/controller/test_new_member.py` shares with other test modules."""

from __future__ import annotations

from click.testing import CliRunner

from flurm.cli.main import group


def flurm(args, path):
    return CliRunner().invoke(group, [*args.split(), "--config", str(path)])
