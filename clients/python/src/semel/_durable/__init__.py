"""Durable functions: requests with steps that keep their arguments. See conformance/durable.md."""
