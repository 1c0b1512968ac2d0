"""Nodes that come and go with demand."""
