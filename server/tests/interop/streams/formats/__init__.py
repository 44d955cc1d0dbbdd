"""Generates schemas, evolutions and values, and compares what Sprawl makes of them."""
