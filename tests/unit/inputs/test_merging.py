"""`--from` a job with several nodes gives what the job would have left on a shared file system, or fails."""

import random

import pytest

from flurm.jobdir.source_files import ConflictError, Merger
from tests.support.code_snapshots import read_tree, write_tree

PATHS = ["out/a", "out/b", "out/x/c", "out/x/y/d", "out/z/e"]


def merge(tmp_path, trees, originals=()):
    """Merge the trees of n0, n1 and so on, in which a file with the content "original" is one."""
    roots = [write_tree(tmp_path / f"n{rank}", tree) for rank, tree in enumerate(trees)]
    unchanged = [[path for path, content in tree.items() if content == b"original"] for tree in trees]
    for root in roots:
        root.mkdir(exist_ok=True)
    merger = Merger(roots[0], "n0", unchanged[0])
    for root, paths in zip(roots[1:], unchanged[1:], strict=True):
        merger.add(root, root.name, paths)
    return read_tree(roots[0])


@pytest.mark.parametrize("seed", range(100))
def test_result_is_that_of_a_shared_directory_unless_two_nodes_disagree(tmp_path, seed):
    rng = random.Random(seed)
    shared = dict.fromkeys(rng.sample(PATHS, 2), b"original")
    deleted = rng.sample(sorted(shared), rng.randrange(2))
    writes = [{path: rng.choice([b"1", b"1", b"2"]) for path in rng.sample(PATHS, rng.randrange(3))} for _ in range(3)]
    kept = {path: content for path, content in shared.items() if path not in deleted}
    trees = [kept | writes[0], shared | writes[1], shared | writes[2]]
    if any(len({written[path] for written in writes if path in written}) > 1 for path in PATHS):
        with pytest.raises(ConflictError):
            merge(tmp_path, trees)
    else:
        assert merge(tmp_path, trees) == kept | writes[0] | writes[1] | writes[2]


@pytest.mark.parametrize("trees", [({"out/a": b"1"}, {"out/a/b": b"1"}), ({"out/a/b": b"1"}, {"out/a": b"1"})])
def test_file_and_directory_at_one_path_are_a_conflict_that_names_the_nodes(tmp_path, trees):
    with pytest.raises(ConflictError, match="n1 and n2 have left different versions of out/a;"):
        merge(tmp_path, [{}, *trees])


def test_nothing_is_written_through_a_link(tmp_path):
    (write_tree(tmp_path / "n0", {"out/real/a": "1"}) / "out/link").symlink_to("real")
    with pytest.raises(ConflictError, match="out/link"):
        merge(tmp_path, [{}, {"out/link/b": b"1"}])
