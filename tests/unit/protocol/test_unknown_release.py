"""A frame of an unknown Slurm release is refused with an error that an operator can act on."""

import pytest

from protocol.errors import DecodeError
from protocol.frame import decode_frame


def test_error_names_the_release_and_the_supported_range():
    with pytest.raises(DecodeError, match=r"probably Slurm 26.11; FLURM supports Slurm 22.05 to 26.05"):
        decode_frame(b"\x2e\x00" + bytes(40), is_request=True)
