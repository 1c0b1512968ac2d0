"""The order in which a user's image cache is emptied."""

import os

from flurm.node import spool
from flurm.node.images.cache import NAMED, Cache


def test_images_are_evicted_before_an_older_named_container(tmp_path):
    cache = Cache(tmp_path / "cache", limit_mib=2)
    for age, key in enumerate(("new", "old", f"{NAMED}work")):
        spool.write_record(cache.directory / "entries", key, {"id": key, "bytes": 1 << 20, "environment": {}})
        os.utime(cache.directory / "entries" / key, (100 - age, 100 - age))
    assert cache.evict() == {"new", f"{NAMED}work"}


def test_named_containers_are_kept_even_if_they_exceed_the_limit(tmp_path):
    cache = Cache(tmp_path / "cache", limit_mib=2)
    for key in ("image", f"{NAMED}a"):
        spool.write_record(cache.directory / "entries", key, {"id": key, "bytes": 1 << 20, "environment": {}})
    assert cache.named_entries_over_limit() == []
    spool.write_record(cache.directory / "entries", f"{NAMED}b", {"id": "b", "bytes": 5 << 20, "environment": {}})
    assert cache.evict() == {f"{NAMED}a", "b"}
    assert [path.name for path in cache.named_entries_over_limit()] == [f"{NAMED}a", f"{NAMED}b"]
