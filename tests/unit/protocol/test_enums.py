"""The enums that `protocol.enums` builds equal those that the standard library builds from the same source."""

import enum
from pathlib import Path

import protocol

IMPORT = "from protocol.enums import IntEnum"


def describe_enums(source):
    namespace = {"__name__": "sample"}
    exec(source, namespace)
    return [
        (
            type(cls), cls.__bases__, cls.__doc__, sorted(vars(cls)), repr(list(cls)),
            [
                (name, repr(vars(member)), str(member), cls(int(member)) is getattr(cls, name) is member)
                for name, member in cls.__members__.items()
            ],
        )
        for cls in namespace.values()
        if isinstance(cls, enum.EnumType) and cls.__module__ == "sample"
    ]  # fmt: skip


def test_enums_equal_those_of_the_standard_library():
    sources = [source for path in Path(protocol.__file__).parent.glob("*.py") if IMPORT in (source := path.read_text())]
    assert sources
    for source in sources:
        assert describe_enums(source) == describe_enums(source.replace(IMPORT, "from enum import IntEnum"))
