"""Cached encodings of strings and field sequences must equal direct encoding."""

from hypothesis import given
from hypothesis import strategies as st

from protocol.encode_cache import STRING_CACHE, FieldRunCache, clear_encode_caches, encode_string
from protocol.schema import bits, boolean, string, u16, u64
from protocol.wire import Bits, encode_bits

STRINGS = st.one_of(st.none(), st.text(st.characters(codec="utf-8"), max_size=20), st.just("\udcff"))


@given(st.lists(STRINGS, min_size=1, max_size=4))
def test_string_sequence_encodes_as_concatenation(texts):
    cache = FieldRunCache([string] * len(texts))
    for _ in range(2):
        assert cache[tuple(texts)] == b"".join(map(encode_string, texts))


def test_cache_size_is_bounded():
    cache = FieldRunCache([string, string])
    for number in range(10_000):
        assert cache[f"job-{number}", None] == encode_string(f"job-{number}") + b"\0\0\0\0"
    assert len(cache) < 1000 and len(STRING_CACHE) < 5000


def test_long_string_is_not_cached():
    cache, script = FieldRunCache([string, string]), "echo\n" * 1000
    assert STRING_CACHE[script] == encode_string(script)
    assert cache[script, script] == encode_string(script) * 2
    assert script not in STRING_CACHE and not cache


def test_integers_and_bitmaps_are_cached_with_adjacent_strings():
    cache, values = FieldRunCache([u16, string, boolean, bits, u64]), (7, "gpu", True, Bits(5, 0b10010), 1 << 40)
    packed = b"\0\7" + encode_string("gpu") + b"\1" + encode_bits(Bits(5, 0b10010)) + (1 << 40).to_bytes(8, "big")
    assert cache[values] == cache[values] == packed
    assert list(cache) == [values]


def test_caches_can_be_cleared():
    cache = FieldRunCache([string, u16])
    assert cache["a", 1] and STRING_CACHE["a"]
    clear_encode_caches()
    assert not cache and not STRING_CACHE
