"""A tmux terminal for testing interactive programs."""

import subprocess
import time
from pathlib import Path

TIMEOUT_S = 30.0


class Terminal:
    """A program running in a private 80x24 tmux session, with access to its keyboard and screen."""

    def __init__(self, socket: Path, command: list[str], environment: dict[str, str]) -> None:
        self._tmux = ["tmux", "-f", "/dev/null", "-S", str(socket)]
        subprocess.run(
            [*self._tmux, "new-session", "-d", "-x", "80", "-y", "24", "-s", "it", *command],
            env={name: value for name, value in environment.items() if name not in ("LINES", "COLUMNS")}
            | {"TERM": "xterm-256color"},
            check=True,
        )  # fmt: skip

    def press(self, *keys: str) -> None:
        """Send keys, given by their tmux names."""
        subprocess.run([*self._tmux, "send-keys", "-t", "it", *keys], check=True)

    def screen(self) -> str:
        """Return the screen contents, or an empty string once the program has exited."""
        result = subprocess.run(
            [*self._tmux, "capture-pane", "-p", "-t", "it"], capture_output=True, text=True, check=False
        )
        return result.stdout

    def expect(self, *texts: str) -> str:
        """Wait until all `texts` are on the screen, and return its contents."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while not all(text in (output := self.screen()) for text in texts):
            assert time.monotonic() < deadline_s, f"{texts} not on the screen:\n{output}"
            time.sleep(0.05)
        return output

    def has_exited(self) -> bool:
        """Return whether the program, and therefore tmux, has exited."""
        return subprocess.run([*self._tmux, "has-session"], capture_output=True, check=False).returncode != 0

    def close(self) -> None:
        """Stop the tmux server."""
        subprocess.run([*self._tmux, "kill-server"], capture_output=True, check=False)
