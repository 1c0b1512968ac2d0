"""Detection of a change in the code that a warm process has loaded."""

import sys
import time

from flurm.util.file_stamp import FileStamp, file_stamp

FULL_CHECK_INTERVAL_S = 1.0


class Installation:
    """The state of the files and directories from which this process has loaded code.

    Installers and version control replace files, which changes their directories. Those are checked before every
    command. The many files themselves, which only an edit in place changes alone, are checked once a second.
    """

    def __init__(self) -> None:
        # The search path itself may contain a user's project, which changes all the time.
        candidates = (f"{entry}/flurm" for entry in sys.path)
        self._directories = {path: file_stamp(path) for path in (sys.executable, *candidates)}
        self._files: dict[str, FileStamp] = {}
        self._module_count = 0
        self._full_check_s = time.monotonic()
        self.add_loaded_modules()

    def add_loaded_modules(self) -> None:
        """Start watching the modules that were imported since the last call."""
        if len(sys.modules) == self._module_count:
            return
        self._module_count = len(sys.modules)
        for module in list(sys.modules.values()):
            if (path := getattr(module, "__file__", None)) and path not in self._files:
                self._files[path] = file_stamp(path)
                if (directory := path.rpartition("/")[0]) not in self._directories:
                    self._directories[directory] = file_stamp(directory)

    def has_changed(self) -> bool:
        """Return whether a fresh process might load other code."""
        stamps = self._directories
        if (now_s := time.monotonic()) > self._full_check_s + FULL_CHECK_INTERVAL_S:
            stamps, self._full_check_s = stamps | self._files, now_s
        return any(file_stamp(path) != stamp for path, stamp in stamps.items())
