"""The history in SQL: SQLite, PostgreSQL or MariaDB alike. `database.Database` is the way in."""
