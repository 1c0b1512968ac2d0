"""`sattach`."""
