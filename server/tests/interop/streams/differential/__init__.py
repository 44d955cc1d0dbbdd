"""Generates rows, changes and statements, and compares their results with PostgreSQL's."""
