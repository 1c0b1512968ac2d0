"""The observer, a Textual terminal UI that monitors a controller through its control socket.

Start with `application.py`. `polling.py` fetches the data that it displays.
"""
