"""Encoding a node listing in time proportional to the nodes that have changed since the last one."""

from itertools import compress, count
from operator import is_not

from msgspec.structs import replace

from protocol.codec import pack
from protocol.messages import NodeInfo, NodeInfoResponse

_COUNT_BYTES = 4


class NodeEncoder:
    """The encoded records of the last node listing in each protocol version.

    `NodeInfoCache` replaces a record instead of changing it, so its identity shows whether its encoding is still valid.
    Threads share this without a lock, because the stored lists never change.
    """

    def __init__(self) -> None:
        """Start with no encoded records."""
        self._last: dict[int, tuple[list[NodeInfo | None], list[bytes]]] = {}

    def encode(self, response: NodeInfoResponse, version: int) -> bytes:
        """Return the body of a RESPONSE_NODE_INFO."""
        infos = response.node_array
        old_infos, encoded = self._last.get(version, ([], []))
        if len(old_infos) != len(infos):
            old_infos, encoded = [None] * len(infos), [b""] * len(infos)
        encoded = encoded.copy()
        for index in compress(count(), map(is_not, infos, old_infos)):
            encoded[index] = b"" if (info := infos[index]) is None else pack(info, version)
        self._last[version] = infos, encoded
        header = pack(replace(response, record_count=0, node_array=[]), version)[_COUNT_BYTES:]
        return b"".join((len(infos).to_bytes(_COUNT_BYTES), header, *encoded))
