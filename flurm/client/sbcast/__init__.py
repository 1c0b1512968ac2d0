"""`sbcast`."""
