"""What is slow to arrive, and arrives, is not given up."""

import hashlib
from types import SimpleNamespace

from actors.net import blob_exchange
from flurm.storage.copying import serve


def test_scripts_are_brought_for_as_long_as_they_keep_coming(monkeypatch):
    theirs = {hashlib.sha256(content).hexdigest(): content for content in (b"%d" % n for n in range(100, 200))}
    own, clock = {}, SimpleNamespace(now_s=0)
    clock.monotonic = lambda: clock.now_s

    def call(_whom, _kind, payload, _timeout_s):
        clock.now_s += 5
        return blob_exchange._encoder.encode(serve(theirs, blob_exchange._wanted.decode(payload), most_bytes=3))

    monkeypatch.setattr(blob_exchange, "blobs_of", lambda _: set(theirs))
    blobs = SimpleNamespace(missing=set, keep=own.update, sync=lambda: None)
    published = SimpleNamespace(cluster=None, leader="b", members=SimpleNamespace(members={"a", "b"}))
    blob_exchange.BlobExchange("a", SimpleNamespace(call=call), blobs, published, clock).bring()
    assert own == theirs
