"""A slow transfer between controllers is not abandoned while it makes progress."""

import hashlib
from types import SimpleNamespace

from flurm.controller.ha import blob_sync
from flurm.storage.blob_transfer import read_blob_chunks


def test_script_fetch_continues_while_making_progress(monkeypatch):
    remote = {hashlib.sha256(content).hexdigest(): content for content in (b"%d" % n for n in range(100, 200))}
    local, clock = {}, SimpleNamespace(now_s=0)
    clock.monotonic = lambda: clock.now_s

    def call(_peer, _kind, payload, _timeout_s):
        clock.now_s += 5
        return blob_sync._encoder.encode(
            read_blob_chunks(remote, blob_sync._request_decoder.decode(payload), max_bytes=3)
        )

    monkeypatch.setattr(blob_sync, "referenced_blobs", lambda _: set(remote))
    blobs = SimpleNamespace(cancel_collection=lambda: None, missing=set, stage=local.update, sync=lambda: None)
    published = SimpleNamespace(cluster=None, leader="b", members=SimpleNamespace(members={"a", "b"}))
    blob_sync.BlobSync("a", SimpleNamespace(call=call), blobs, published, clock).fetch_missing()
    assert local == remote
