"""What `flurm nodes token list` shows to people and to programs."""

import pytest
from click.testing import CliRunner

from flurm.cli import common, join_tokens


@pytest.mark.parametrize(("more", "shown"), [([], "There are no valid join tokens"), (["--json"], "[]")])
def test_no_tokens_are_told_in_words(monkeypatch, more, shown):
    monkeypatch.setattr(join_tokens, "read_config", lambda _: None)
    monkeypatch.setattr(common, "evaluate", lambda *_, **__: {"error": None, "value": [], "text": "[]"})
    assert CliRunner().invoke(join_tokens.command, ["list", *more]).output.startswith(shown)
