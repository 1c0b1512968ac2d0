"""Fuzzing of the decoders that read network input. Start with `targets.py`."""
