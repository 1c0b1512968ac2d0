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
