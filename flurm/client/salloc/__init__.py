"""`salloc`."""
