"""The code_change of docs/administration/upgrading.md goes up and back down, as a reader would have it."""

from __future__ import annotations

from pathlib import Path

from flurm.otp import debug
from tests.otp.code.test_upgrade import World

PAGE = Path(__file__).parents[3] / "docs/administration/upgrading.md"


def test_the_state_of_the_documentation_goes_up_and_back_down(tmp_path):
    (example,) = [part.split("```")[0] for part in PAGE.read_text().split("```python\n")[1:]]
    world = World(tmp_path)  # its state is the one that the page takes for version 1
    try:
        assert [world.call("a", "alice"), world.call("a", "alice")] == [1, 2]
        world.upgrader.upgrade(world.release("2", counter=example))
        assert [world.call("a", "alice"), world.call("a", "bob")] == [3, 4]
        assert debug.get_state(world.system, "a").by_user == {"unknown": 2, "alice": 1, "bob": 1}
        world.upgrader.rollback()
        assert world.call("a", "count") == 4
        assert world.call("a", "bob") == 5
    finally:
        world.close()
