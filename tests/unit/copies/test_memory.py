"""Each blob that a daemon signs or verifies must be freed at once, and not by a later garbage collection."""

import gc
import weakref

from flurm.config.key_file import MungeKeyFile


def test_looking_for_a_new_key_keeps_no_message_alive(tmp_path):
    (path := tmp_path / "munge.key").write_bytes(b"k" * 32)
    path.chmod(0o600)

    def sign(message):
        MungeKeyFile(str(path)).get_keys()
        return weakref.ref(message)

    gc.disable()
    try:
        is_freed = sign({"blob"})() is None
    finally:
        gc.enable()
    assert is_freed
