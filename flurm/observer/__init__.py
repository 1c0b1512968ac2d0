"""The observer, a Textual terminal UI that monitors a controller through its control socket.

Start with `application.py`. `polling.py` fetches the data that it displays.

This package shares an import layer with `flurm.cli`, and may import everything except the public API.
"""
