"""The rules of reservations: who may use one, what it gets, how it is changed, and what time does to it."""
