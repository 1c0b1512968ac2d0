"""The text and JSON output of `flurm nodes token list`."""

import pytest
from click.testing import CliRunner

from flurm.cli import control
from flurm.cli.cluster import join_tokens


@pytest.mark.parametrize(("args", "expected"), [([], "There are no valid join tokens"), (["--json"], "[]")])
def test_empty_token_list_prints_message_or_empty_json(monkeypatch, args, expected):
    monkeypatch.setattr(join_tokens, "read_config", lambda _: None)
    monkeypatch.setattr(control, "control_request", lambda *_, **__: {"error": None, "value": []})
    assert CliRunner().invoke(join_tokens.command, ["list", *args]).output.startswith(expected)
