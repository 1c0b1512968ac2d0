"""A random tree arrives with its content and metadata in a restore, on a second holder, and in a resumed download."""

import random
import stat

import pytest

from flurm.trees import restoring
from flurm.trees.calls import CopyError
from flurm.trees.holders import mirror
from tests.support.copies import Holder, send
from tests.support.random_trees import change, describe
from tests.thorough import THOROUGH


@pytest.mark.parametrize("seed", range(12 if THOROUGH else 3))
def test_tree_arrives_as_it_was(tree, holder, tmp_path, seed):
    rng, restored, downloaded = random.Random(seed), tmp_path / "restored", tmp_path / "downloaded"
    for _ in range(3):
        for _ in range(8):
            change(tree, rng)
        head = send(tree, holder.call)
        holder.restore(restored)  # It has the previous generation.
        assert describe(restored) == describe(tree)
    assert not any(path.lstat().st_mode & stat.S_ISUID for path in restored.rglob("*"))

    mirror(holder.call, head, (other := Holder(tmp_path / "other")).call)
    downloaded.mkdir()
    interruptions = [rng.random() < 0.3 for _ in range(10)]

    def interrupt(size):
        if interruptions and interruptions.pop():
            raise CopyError(0, "interrupted")

    while True:
        try:
            restoring.restore_tree(other.tree, str(downloaded), progress=interrupt, resumes_files=True)
            break
        except CopyError as error:
            assert str(error) == "interrupted"
    assert describe(downloaded) == describe(tree)
