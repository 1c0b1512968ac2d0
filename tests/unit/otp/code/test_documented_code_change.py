"""Tests that the `code_change` example in docs/internals/release-handover.md upgrades and rolls back."""

from pathlib import Path

from flurm.otp import debug
from tests.support.otp.upgradable_app import UpgradableApp

PAGE = Path(__file__).parents[4] / "docs/internals/release-handover.md"


def test_documented_code_change_upgrades_and_rolls_back(tmp_path):
    example = PAGE.read_text().split("```python\n")[-1].split("```")[0]
    app = UpgradableApp(tmp_path)  # Its state is the one that the page assumes for version 1.
    try:
        assert [app.call("a", "alice"), app.call("a", "alice")] == [1, 2]
        app.upgrader.upgrade(app.release("2", counter=example))
        assert [app.call("a", "alice"), app.call("a", "bob")] == [3, 4]
        assert debug.get_state(app.system, "a").by_user == {"unknown": 2, "alice": 1, "bob": 1}
        app.upgrader.rollback()
        assert app.call("a", "count") == 4
        assert app.call("a", "bob") == 5
    finally:
        app.close()
